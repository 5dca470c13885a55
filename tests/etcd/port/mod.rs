//! The etcd port: limits, users, TLS and the JSON gateway.
