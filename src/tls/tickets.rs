//! Session tickets that expire with the certificates of their session.
//!
//! A resumed handshake checks no certificate, and yields a new ticket. Without the check here, a
//! client that reconnects often enough could use an expired certificate forever. A ticket that is
//! declined leads to a full handshake, in which a client can present its renewed certificate.

use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::server::ProducesTickets;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::certificate::Validity;

#[derive(Debug)]
pub(super) struct Tickets {
    pub(super) inner: Arc<dyn ProducesTickets>,
    /// The validity of the server's certificate, which a resuming client does not check either.
    pub(super) own: Validity,
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        self.inner.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.inner.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.inner.encrypt(session)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (session, now) = (self.inner.decrypt(ticket)?, UnixTime::now());
        let is_valid = validities(&session).chain([self.own]).all(|it| it.check(now).is_ok());
        is_valid.then_some(session)
    }
}

/// Returns the validity of each certificate of the client's chain. The encoding of a session is
/// private to rustls, but it contains these certificates in DER, so they are found by searching.
fn validities(session: &[u8]) -> impl Iterator<Item = Validity> {
    const DER_SEQUENCE: u8 = 0x30;
    let starts = memchr::memchr_iter(DER_SEQUENCE, session);
    let certificates = starts.filter_map(|at| X509Certificate::from_der(&session[at..]).ok());
    certificates.map(|(_, certificate)| Validity::from(&certificate))
}
