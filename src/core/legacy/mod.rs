//! Code that serves only older releases.

pub(crate) mod forwards;
