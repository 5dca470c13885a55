//! Tests of the client library and the programs built on it: the command line, the prompt, the load
//! generator and the demo.

mod access;
mod addresses;
mod bench;
mod cli;
mod databases;
mod demo;
mod escaping;
mod habits;
mod library;
mod list;
mod lock;
mod login;
mod pipeline;
mod prompt;
mod text_files;
mod watch;

use kvorum_test_support as support;
