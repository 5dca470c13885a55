//! TLS 1.2 and 1.3 for servers and clients.
//!
//! Internal crate, no stable API. This crate owns no sockets, threads or async runtime.
//!
//! [`ServerFiles::load`] and [`ClientFiles::load`] build configurations from PEM files. A
//! [`Session`] holds one connection's state, and is used like the underlying socket, which may be
//! blocking or non-blocking:
//!
//! ```no_run
//! use std::io::Write as _;
//! use std::net::TcpStream;
//!
//! use kvorum_tls::{ClientFiles, Session};
//!
//! let files = ClientFiles { authority: Some("ca.crt".into()), identity: None };
//! let mut session = Session::client(&files.load()?, "localhost")?;
//! let mut socket = TcpStream::connect("localhost:6379")?;
//! session.write(&mut socket, b"GET k\n")?;
//! let mut answer = [0; 1024];
//! let count = session.read(&mut socket, &mut answer)?;
//! std::io::stdout().write_all(&answer[..count])?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[cfg(feature = "signing")]
mod ca;
mod certificate;
mod config;
mod defect;
mod failure;
mod files;
mod handshakes;
mod members;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod trust;
mod verifier;

#[cfg(feature = "signing")]
pub use ca::{CertificateAuthority, Certified, SigningError, Subject, days_from_now, is_host};
pub use certificate::{Concern, Role, Validity, user_of};
pub use config::{
    ClientFiles, Identity, ServerFiles, health_check_config, root_certificates,
    trust_own_certificate,
};
pub use failure::{Failure, NO_TLS};
pub use files::{FileError, FileStamp, stamps};
pub use handshakes::Handshakes;
pub use members::MemberConfigs;
pub use session::{SESSION_BYTES, Session, UNSENT_BYTES_MAX};
pub use stream::Stream;
pub use trust::provider;

pub use rustls::{ClientConfig, ServerConfig};
