//! Tests of etcd's API, beside a real etcd and with its clients.

mod port;

use kvorum_test_support as support;
