//! The commands that read or write the keyspace, with one module per Redis command group.
//! `requests` builds the dedicated requests of their fast paths.

pub(crate) mod array;
mod budget;
pub mod changes;
pub(crate) mod collection;
pub(crate) mod consul;
pub(crate) mod databases;
pub(crate) mod dump;
pub(crate) mod expiry;
pub(crate) mod export;
pub(crate) mod functions;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod import;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod list;
pub(crate) mod listing;
pub mod memcached;
pub(crate) mod object;
pub(crate) mod pop;
pub(crate) mod range;
pub(crate) mod requests;
pub(crate) mod sample;
pub(crate) mod scripts;
pub(crate) mod set;
pub(crate) mod shards;
pub(crate) mod shrinking;
mod simd;
pub(crate) mod sort;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transactions;
