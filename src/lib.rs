//! The Rust client of kvorum, which is [`client`]. The server is the program `kvorum`.
//!
//! A program that depends on `kvorum-client` gets the same API, and does not build the server.

pub use kvorum_client as client;
