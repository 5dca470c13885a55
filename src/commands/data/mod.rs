//! The commands that read or write the keyspace, with one module per Redis command group.
//! `requests` builds the dedicated requests of their fast paths.

pub(crate) mod databases;
pub(crate) mod expiry;
pub(crate) mod export;
pub(crate) mod functions;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod object;
pub(crate) mod range;
pub(crate) mod requests;
pub(crate) mod scripts;
pub(crate) mod string;
pub(crate) mod transactions;
