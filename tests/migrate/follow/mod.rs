//! A running Redis as the source or the destination.
