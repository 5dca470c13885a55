//! Connections to the other cluster members: sockets, handshakes and message transport.
//!
//! Read [`peers`] first: it is the reactor's interface. Each other member has a [`route`]: two
//! dialed connections for sending, and two accepted ones for receiving. A [`link`] is one
//! connection of either kind, with an `inbox` and an `outbox`; `security` adds TLS, and
//! `authentication` chooses the secret. The wire protocol is in `protocol/src/peer/PEER.md`.

mod authentication;
mod handshake;
mod inbox;
mod keepalive;
mod known;
mod known_file;
mod link;
mod log_throttle;
mod lone_voter;
mod membership;
mod moves;
mod outbox;
mod peers;
mod presence;
mod resolve;
mod roster;
mod round_trips;
mod route;
mod secret_file;
mod security;
mod socket_owner;

pub use authentication::Authentication;
pub use keepalive::SharedLinks;
pub use known_file::{KnownError, load as load_known};
pub use peers::{Peers, PeersConfig, descriptors, is_peer};
pub use roster::list_members;
pub use secret_file::{
    SecretError, read_password, read_password_variable, read_secret, read_secret_bytes,
};
pub use security::Security;
