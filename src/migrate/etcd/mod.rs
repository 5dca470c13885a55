//! Reads a running etcd.
