//! `DUMP` and `RESTORE`.
