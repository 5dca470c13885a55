//! TLS between the nodes of a cluster: both sides present a certificate.
//!
//! A node's certificate is one that the cluster's CA has issued for a server. Its host names do not
//! matter, because nodes move; the peer handshake inside TLS identifies the node. A client-only
//! certificate is a user's, and is refused here.

use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::UnixTime;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig};

use super::certificate::Role;
use super::config::Identity;
use super::failure::Failure;
use super::files::{Fault, FileError};
use super::session::Session;
use super::trust::{Trust, ignore_dates, provider};
use super::verifier::{Remote, Verifier};

/// The TLS configurations for inbound and outbound peer connections.
#[derive(Clone, Debug)]
pub struct MemberConfigs {
    accepting: Arc<ServerConfig>,
    dialing: Arc<ClientConfig>,
}

impl MemberConfigs {
    /// Reads the node's certificate and key, and the CA file.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the other nodes would reject the certificate.
    pub fn load(identity: &Identity, ca_file: &Path) -> Result<MemberConfigs, FileError> {
        let provider = provider();
        let verifier = Arc::new(Verifier { trust: Trust::load(ca_file)?, remote: Remote::Peer });
        let (certified, _) = identity.load(Role::Server)?;
        ignore_dates(verifier.check(&certified.cert[0], &certified.cert[1..], UnixTime::now()))
            .map_err(|error| Fault::Refused(error.into()).at(&identity.certificate))?;
        let certified = Arc::new(SingleCertAndKey::from(certified));
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]);
        let builder =
            builder.expect("ring has TLS 1.3").with_client_cert_verifier(verifier.clone());
        let mut accepting = builder.with_cert_resolver(certified.clone());
        // Peer connections are few, so disable resumption and verify the certificate each time.
        accepting.session_storage = Arc::new(NoServerSessionStorage {});
        accepting.send_tls13_tickets = 0;
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]);
        let builder = builder.expect("ring has TLS 1.3").dangerous();
        let builder = builder.with_custom_certificate_verifier(verifier);
        let mut dialing = builder.with_client_cert_resolver(certified);
        dialing.resumption = Resumption::disabled();
        dialing.enable_sni = false;
        Ok(MemberConfigs { accepting: Arc::new(accepting), dialing: Arc::new(dialing) })
    }

    /// Creates a session for an inbound peer connection.
    ///
    /// # Errors
    /// Not expected with a loaded configuration.
    pub fn accept(&self) -> Result<Session, Failure> {
        Session::server(&self.accepting)
    }

    /// Creates a session for an outbound peer connection.
    ///
    /// # Errors
    /// Not expected with a loaded configuration.
    pub fn dial(&self) -> Result<Session, Failure> {
        // rustls requires a server name, which is neither sent nor verified here.
        Session::client(&self.dialing, "node")
    }
}
