//! Builds rustls configurations from PEM files.

mod machine;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WantsClientCert};
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ProducesTickets};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, DEFAULT_VERSIONS, ServerConfig};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::certificate::{Role, Validity, common_name, declares, key_type, parse};
use super::defect::Defect;
use super::files::{self, Fault, FileError};
use super::trust::{Trust, provider};
use super::verifier::{AnyServer, Remote, Verifier};
use machine::trusts_own;

pub use machine::trust_own_certificate;

/// The locations of system CA bundles, most common first: Debian and Alpine, Red Hat, SUSE, the
/// BSDs and macOS.
const SYSTEM_CA_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The size of the client's session resumption cache.
const REMEMBERED_SERVERS_MAX: usize = 64;

/// A certificate with the key that belongs to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The certificate, followed by its chain of intermediate CAs.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// The TLS files of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// The server's certificate and key.
    pub identity: Identity,
    /// The CA file for client certificates. With `None`, none are requested.
    pub authority: Option<PathBuf>,
    /// Whether clients must present a certificate.
    pub requires_client_certificate: bool,
    /// Whether TLS 1.2 is refused.
    pub requires_tls13: bool,
}

/// The TLS files of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClientFiles {
    /// The CA file for server certificates. With `None`, the system's CAs are used.
    pub authority: Option<PathBuf>,
    /// The certificate that is offered when a server asks for one, unless it is server-only.
    pub identity: Option<Identity>,
}

impl ServerFiles {
    /// Reads the files. The caller is responsible for warning about the returned validity period.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn load(&self) -> Result<(Arc<ServerConfig>, Validity), FileError> {
        let versions: &[_] = if self.requires_tls13 { &[&TLS13] } else { DEFAULT_VERSIONS };
        let builder = ServerConfig::builder_with_provider(provider());
        let builder =
            builder.with_protocol_versions(versions).expect("ring supports TLS 1.2 and 1.3");
        let builder = match &self.authority {
            None => builder.with_no_client_auth(),
            Some(authority) => {
                let requires_certificate = self.requires_client_certificate;
                let (trust, remote) =
                    (Trust::load(authority)?, Remote::Client { requires_certificate });
                builder.with_client_cert_verifier(Arc::new(Verifier { trust, remote }))
            }
        };
        let (certified, validity) = self.identity.load(Role::Server)?;
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        // Sessions resume only by ticket. The ticket keys are replaced whenever the files are read,
        // so no ticket outlives the CA that was trusted when it was issued.
        let inner = Ticketer::new()
            .map_err(|error| Fault::Unusable(error.into()).at(&self.identity.key))?;
        config.ticketer = Arc::new(Tickets { inner, own: validity });
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok((Arc::new(config), validity))
    }

    /// Returns the paths of all files, for change detection.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        paths(Some(&self.identity), self.authority.as_ref())
    }
}

fn paths<'a>(
    identity: Option<&'a Identity>,
    authority: Option<&'a PathBuf>,
) -> impl Iterator<Item = &'a Path> {
    let identity = identity.into_iter().flat_map(|it| [&it.certificate, &it.key]);
    identity.chain(authority).map(|path| &**path)
}

impl ClientFiles {
    /// All the files, as with [`ServerFiles::paths`].
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        paths(self.identity.as_ref(), self.authority.as_ref())
    }

    /// Reads the files. Connections that share a configuration resume each other's sessions.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn load(&self) -> Result<Arc<ClientConfig>, FileError> {
        let authority = self.authority.as_deref();
        let own = self.identity.as_ref().filter(|_| trusts_own());
        let (trust, pinned) = match own {
            Some(own) => (own.trust(authority)?, own.load(Role::Server)?.0.cert.into_iter().next()),
            None => (authority.map_or_else(system_cas, Trust::load)?, None),
        };
        let is_rejected = own.zip(authority).is_some_and(|(own, cas)| own.is_rejected_by(cas));
        let verifier = Arc::new(Verifier { trust, remote: Remote::Server { pinned } });
        let builder = client_builder(verifier);
        let mut config = match &self.identity {
            Some(identity) if !is_rejected && identity.is_for_clients()? => {
                let certified = SingleCertAndKey::from(identity.load(Role::Client)?.0);
                builder.with_client_cert_resolver(Arc::new(certified))
            }
            _ => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::in_memory_sessions(REMEMBERED_SERVERS_MAX);
        Ok(Arc::new(config))
    }
}

fn client_builder(
    verifier: Arc<dyn ServerCertVerifier>,
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder =
        builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3");
    builder.dangerous().with_custom_certificate_verifier(verifier)
}

/// Returns the configuration of HTTPS health checks. It trusts the system's CAs, or any
/// certificate.
///
/// # Errors
/// The system's CAs are needed, and cannot be read.
#[doc(hidden)]
pub fn health_check_config(skips_verification: bool) -> Result<Arc<ClientConfig>, FileError> {
    let builder = client_builder(match skips_verification {
        true => Arc::new(AnyServer { algorithms: provider().signature_verification_algorithms }),
        false => {
            Arc::new(Verifier { trust: system_cas()?, remote: Remote::Server { pinned: None } })
        }
    });
    let mut config = builder.with_no_client_auth();
    // A resumed session would hide that the certificate has expired.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

impl Identity {
    /// Reads both files, and checks that they belong together.
    pub(super) fn load(&self, role: Role) -> Result<(CertifiedKey, Validity), FileError> {
        let (chain, key) = (files::certificates(&self.certificate)?, files::key(&self.key)?);
        // `CertifiedKey::from_der` would reject X.509 version 1, but that is the peer's decision.
        let own = parse(&chain[0]).ok_or_else(|| Fault::Malformed.at(&self.certificate))?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| {
            let kind = key_type(&own).map_or_else(
                |kind| kind,
                |kind| format!("{kind}, or another type or encoding in {}", self.key.display()),
            );
            Fault::Unusable(Defect::Key(kind).of(role).into()).at(&self.certificate)
        })?;
        if key.public_key().is_some_and(|key| key.as_ref() != own.public_key().raw) {
            return Err(Fault::OtherKey(self.certificate.clone()).at(&self.key));
        }
        let validity = Validity::from(&own);
        Ok((CertifiedKey::new(chain, key), validity))
    }

    /// Client commands read the same environment variables as the server, so they are often given a
    /// server-only certificate. Offering it would fail a handshake that succeeds without it.
    fn is_for_clients(&self) -> Result<bool, FileError> {
        let chain = files::certificates(&self.certificate)?;
        Ok(parse(&chain[0]).and_then(|own| declares(&own, Role::Client)) != Some(false))
    }
}

/// The CAs that SSL_CERT_FILE names, as with OpenSSL, or else those of the system.
fn system_cas() -> Result<Trust, FileError> {
    match std::env::var_os("SSL_CERT_FILE") {
        Some(path) => Trust::load(Path::new(&path)),
        None => Trust::load_public(system_ca_file()),
    }
}

fn system_ca_file() -> &'static Path {
    let places = SYSTEM_CA_FILES.map(Path::new);
    places.into_iter().find(|path| path.exists()).unwrap_or(places[0])
}

/// Reads the CAs in a file, or else those of the system, for another TLS client.
///
/// # Errors
/// The file is unreadable or invalid.
pub fn root_certificates(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let named = file.map(Path::to_owned).or(std::env::var_os("SSL_CERT_FILE").map(Into::into));
    files::certificates(named.as_deref().unwrap_or(system_ca_file()))
}

impl Identity {
    /// Returns whether a client that trusts the certificate accepts it for `host`, which is a name
    /// or an IP address.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn is_valid_for(&self, host: &str) -> Result<bool, FileError> {
        let chain = files::certificates(&self.certificate)?;
        let trust = Trust::load(&self.certificate)?;
        let name = ServerName::try_from(host.trim_matches(['[', ']']));
        Ok(name.is_ok_and(|name| trust.check_name(&chain[0], &name).is_ok()))
    }

    /// Returns the certificate's DNS names, which may be wildcards, or else its common name.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn host_names(&self) -> Result<Vec<String>, FileError> {
        let chain = files::certificates(&self.certificate)?;
        let own = parse(&chain[0]).ok_or_else(|| Fault::Malformed.at(&self.certificate))?;
        let Ok(Some(names)) = own.subject_alternative_name() else {
            return Ok(Vec::from_iter(common_name(&own).map(str::to_owned)));
        };
        let names = names.value.general_names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        });
        Ok(names.collect())
    }
}

/// Session tickets that expire with the certificates of their session.
///
/// A resumed handshake checks no certificate, and yields a new ticket. Without the check here, a
/// client that reconnects often enough could use an expired certificate forever. A ticket that is
/// declined leads to a full handshake, in which a client can present its renewed certificate.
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
