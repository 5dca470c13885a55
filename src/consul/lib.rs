//! Consul's HTTP API and [DNS](dns), without I/O.
//!
//! Internal crate, no stable API.
//!
//! A [`Route`] turns a [`Request`] into an [`Action`]: a read of the state, or a call of `CONSUL`
//! or `CATALOG`, which [`kvorum_state::consul`] applies. `api` has the routes, `fields` reads their
//! JSON bodies and [`filter`] their filters. [`Waits`] decides when a blocking query returns, and
//! [`target`] which addresses a check may connect to. [`probe`] has the protocol of a check. A
//! [`Rendering`] executes a read in slices.

mod action;
mod api;
mod directories;
pub mod dns;
mod fields;
pub mod filter;
mod grpc;
pub mod probe;
mod request;
mod response;
pub mod servers;
pub mod target;
mod waits;

pub use action::{Action, Context, Need, Read, Rendering, SLICE_BYTES, Settings, Slice, Write};
pub use api::Route;
pub use request::{Freshness, Request, parse_duration};
pub use response::Response;
pub use waits::{Subject, Waits};
