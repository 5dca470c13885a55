//! `kvorum import --from etcd://`.
