//! Copies data between kvorum and Redis or etcd.
