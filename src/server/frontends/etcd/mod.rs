//! Serves etcd's v3 API on `--etcd-listen`: gRPC over HTTP/2, and the JSON gateway.
//!
//! - `wire` turns a connection's bytes into requests, and responses into bytes.
//! - A `session` holds the calls of one connection. Each call is a [`Task`](task::Task), a state
//!   machine that advances when its stream, the core, a watch or a timer wakes it. The tasks are in
//!   `calls` and `watch`, and know neither the HTTP version nor the encoding.
//! - [`Etcd`] holds what the connections share: the `queue` of requests in the core, and the
//!   index of all watches.
//!
//! A task runs only while its connection is served. So TLS, quotas, backpressure and the fairness
//! of the reactor's ready queue apply to all its work, watch events included, and each turn writes
//! a socket once.

mod calls;
mod credentials;
mod limits;
mod methods;
mod metrics;
mod queue;
mod service;
mod session;
mod status;
mod task;
mod watch;
mod wire;

pub use service::Etcd;
