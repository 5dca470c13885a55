//! `--unix-socket`.
