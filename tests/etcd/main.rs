//! Tests of etcd's API, beside a real etcd and with its clients.

mod differential;
mod etcdctl;
mod harness;
mod import;
mod port;
mod programs;
mod robustness;
mod watches;

use kvorum_test_support as support;
