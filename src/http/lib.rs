//! HTTP/1.1 for all ports of kvorum.
//!
//! Internal crate, no stable API.
//!
//! [`Request::parse`], [`Body`] and [`Framing`] do no I/O, so a frontend can use them in the
//! reactor. [`HttpServer`] builds on them, and serves a port on a thread of its own.

mod body;
mod received;
mod request;
mod response;
mod server;

pub use body::{Body, Framing};
pub use received::ResponseHead;
pub use request::{HEAD_BYTES_MAX, Refused, Request};
pub use response::Response;
pub use server::{CONNECTIONS_MAX, Exchange, HttpServer, Listen, Policy};
