//! Mutual TLS between members. Both sides present a server certificate from the cluster's CA, which
//! proves that they are nodes. The peer handshake then identifies the node, as it does without TLS.
//!
//! A cluster migrates to TLS node by node. Meanwhile a node may accept both TLS and plaintext, and
//! at once redials in plaintext a member that does not answer in TLS. The fallback lasts for one
//! connection; the next one tries TLS again.

use kvorum_tls::{FileError, MemberConfigs, ServerFiles};

use super::link::{End, Link, Origin};
use super::peers::Peers;
use super::route::lane_index;
use kvorum_config::TlsMode;

/// The TLS settings for peer connections.
#[derive(Clone, Debug)]
pub struct Security {
    /// The node's certificate and trusted CA.
    pub configs: MemberConfigs,
    /// Whether plaintext is rejected.
    pub is_required: bool,
}

impl Security {
    /// Loads the TLS files, or returns `None` if peer TLS is off.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn load(files: &ServerFiles, mode: TlsMode) -> Result<Option<Security>, FileError> {
        let Some(authority) = files.authority.as_ref().filter(|_| mode != TlsMode::Off) else {
            return Ok(None);
        };
        let configs = MemberConfigs::load(&files.identity, authority)?;
        Ok(Some(Security { configs, is_required: mode == TlsMode::Required }))
    }
}

impl Peers {
    /// Starts TLS on a dialed connection, unless it has fallen back to plaintext.
    pub(super) fn secure_dialed(&self, link: &mut Link) -> Result<(), End> {
        let (Some(security), Origin::Dialed { member, lane, .. }) = (&self.security, &link.origin)
        else {
            return Ok(());
        };
        let route = self.routes.get(member);
        if !route.is_some_and(|route| route.dials[lane_index(*lane)].is_plain) {
            link.secure(security.configs.dial()?);
        }
        Ok(())
    }

    /// Detects TLS on an accepted connection. Returns false until enough bytes have arrived.
    pub(super) fn detect_tls(&self, link: &mut Link) -> Result<bool, End> {
        let Some(is_secured) = link.peek_tls()? else { return Ok(false) };
        link.is_new = false;
        match &self.security {
            Some(security) if is_secured => link.secure(security.configs.accept()?),
            None if is_secured => return Err(End::UnexpectedTls),
            // If TLS is required, a plaintext peer is rejected in reply to its HELLO.
            _ => {}
        }
        Ok(true)
    }

    /// Whether a connection may proceed within this turn's budget of TLS handshakes.
    pub(super) fn has_handshake_budget(&mut self, link: &Link) -> bool {
        !link.is_securing() || self.handshakes.take()
    }

    /// Replaces the settings for new connections. Existing ones are unaffected.
    pub fn set_security(&mut self, security: Option<Security>) {
        self.security = security;
    }

    /// Whether TLS is required and this connection is plaintext.
    pub(super) fn lacks_tls(&self, link: &Link) -> bool {
        self.security.as_ref().is_some_and(|it| it.is_required) && !link.is_secured()
    }
}

/// Refines why a connection ended: a dialed one that closes during the TLS handshake indicates a
/// member without TLS.
pub fn refine_end(end: End, link: &Link) -> End {
    let is_dialed = matches!(link.origin, Origin::Dialed { .. });
    match end {
        End::Closed | End::Broken(_) if is_dialed && link.is_securing() => End::NoTls,
        End::Tls(failure) if is_dialed && failure.is_no_tls() => End::NoTls,
        end => end,
    }
}
