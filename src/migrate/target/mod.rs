//! Writes imported data to a kvorum cluster.
