//! The messages and the multi-version keyspace of etcd's v3 API, without I/O.
