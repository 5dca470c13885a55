//! `kvorum shard` and the reports about a store.
