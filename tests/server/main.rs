//! Black-box tests of a single server process, including faults and malicious clients.

mod blocking;
mod cache;
mod console;
mod contract_text;
mod crowds;
mod databases;
mod documents;
mod faults;
mod field;
mod hostile;
mod http;
mod large_collections;
mod large_values;
mod lease_owners;
mod logins;
mod long_replies;
mod memory;
mod messages;
mod operators;
mod packaging;
mod plain_commands;
mod python_client;
mod redis_reports;
mod resp_compat;
mod scripts;
mod search;
mod search_cursors;
mod sessions;
mod shared_values;
mod tiering;
mod tls;
mod unix_socket;
mod users;
mod watches;

use kvorum_test_support as support;
