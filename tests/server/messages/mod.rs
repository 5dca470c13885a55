//! RESP push messages: pub/sub, keyspace notifications and client-side cache invalidation. Most
//! tests compare with a real Redis.

mod beside_redis;
mod crowds;
