//! Which certificates are trusted.
//!
//! rustls follows the rules of the web. Redis deployments also have two kinds of certificates that
//! OpenSSL accepts and those rules reject, so they are checked here:
//!
//! - a certificate that is itself listed in the CA file, usually a self-signed one;
//! - an X.509 version 1 certificate, signed directly by a CA in that file.
//!
//! Without a `subjectAltName`, clients match the host against the common name of such a
//! certificate. Peers reject version 1.

use std::path::Path;
use std::sync::Arc;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::public_key_to_spki;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use x509_parser::prelude::{X509Certificate, X509Version};

use super::certificate::{Role, Validity, common_name, declares, key_type, parse};
use super::defect::Defect;
use super::files::{self, Fault, FileError};

/// The contents of a CA file.
#[derive(Debug)]
pub(super) struct Trust {
    roots: Arc<RootCertStore>,
    /// The certificates for which OpenSSL's rules apply. Empty for the system's CAs.
    listed: Vec<CertificateDer<'static>>,
    clients: Arc<dyn ClientCertVerifier>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Reads a CA file that the user has named.
    pub(super) fn load(path: &Path) -> Result<Trust, FileError> {
        let listed = files::certificates(path)?;
        let mut roots = RootCertStore::empty();
        // System bundles contain some certificates that cannot be parsed.
        roots.add_parsable_certificates(listed.iter().cloned());
        let (roots, provider) = (Arc::new(roots), provider());
        let algorithms = provider.signature_verification_algorithms;
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider);
        let clients = clients.build().map_err(|_| Fault::Malformed.at(path))?;
        Ok(Trust { roots, listed, clients, algorithms })
    }

    /// Reads a bundle of public CAs, for which only the rules of the web apply.
    pub(super) fn load_public(path: &Path) -> Result<Trust, FileError> {
        Ok(Trust { listed: Vec::new(), ..Trust::load(path)? })
    }

    /// Removes all CAs of servers.
    pub(super) fn no_servers(self) -> Trust {
        Trust { roots: Arc::new(RootCertStore::empty()), listed: Vec::new(), ..self }
    }

    /// The names of the CAs, from which a client chooses its certificate.
    pub(super) fn subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    pub(super) fn is_listed(&self, certificate: &CertificateDer<'_>) -> bool {
        self.listed.iter().any(|listed| listed[..] == certificate[..])
    }

    /// Checks that a certificate is trusted at `now`, and may be used in `role`.
    pub(super) fn check(
        &self,
        role: Role,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = parse(der).ok_or(CertificateError::BadEncoding)?;
        if let Err(key) = key_type(&certificate) {
            return Err(Defect::Key(key).of(role));
        }
        if declares(&certificate, role) == Some(false) {
            return Err(Defect::Usage.of(role));
        }
        let checked = if self.is_listed(der) {
            Validity::from(&certificate).check(now)
        } else if certificate.version() == X509Version::V1 {
            self.check_version_1(&certificate, now)
        } else if role == Role::Client {
            self.clients.verify_client_cert(der, intermediates, now).map(drop)
        } else {
            ParsedCertificate::try_from(der).and_then(|parsed| {
                let (roots, algorithms) = (&self.roots, self.algorithms.all);
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    roots,
                    intermediates,
                    now,
                    algorithms,
                )
            })
        };
        checked.map_err(|error| self.explain(error, role, &certificate, intermediates))
    }

    fn check_version_1(
        &self,
        certificate: &X509Certificate<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (signed, signature) =
            (certificate.tbs_certificate.as_ref(), &certificate.signature_value);
        // Name constraints are not evaluated here, so a CA that has them is not used.
        let mut issuers = self.issuers(certificate);
        let is_trusted = issuers.any(|issuer| {
            matches!(issuer.name_constraints(), Ok(None))
                && is_signed(&issuer, self.algorithms.all, signed, &signature.data)
        });
        match is_trusted {
            true => Validity::from(certificate).check(now),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    /// The listed certificates whose subject is the issuer of `certificate`.
    fn issuers<'a>(
        &'a self,
        certificate: &'a X509Certificate<'_>,
    ) -> impl Iterator<Item = X509Certificate<'a>> {
        let listed = self.listed.iter().filter_map(|der| parse(der));
        listed.filter(|issuer| issuer.subject().as_raw() == certificate.issuer().as_raw())
    }

    /// Replaces an error with its cause, where the error does not show what to change.
    fn explain(
        &self,
        error: Error,
        role: Role,
        certificate: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Error {
        use CertificateError as E;
        let Error::InvalidCertificate(cause) = &error else { return error };
        let is_version_1 = certificate.version() == X509Version::V1;
        let issuer_keys = || self.issuers(certificate).map(|issuer| key_type(&issuer));
        let defect = match cause {
            E::Expired | E::ExpiredContext { .. } => return error,
            E::NotValidYet | E::NotValidYetContext { .. } => return error,
            _ if certificate.subject().as_raw() == certificate.issuer().as_raw() => {
                return E::UnknownIssuer.into();
            }
            _ if issuer_keys().next().is_some() && issuer_keys().all(|key| key.is_err()) => {
                Defect::IssuerKey(issuer_keys().find_map(Result::err).unwrap_or_default())
            }
            E::UnsupportedSignatureAlgorithmContext { .. }
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Defect::Signature,
            _ if is_version_1 && (!intermediates.is_empty() || issuer_keys().next().is_some()) => {
                Defect::Version1
            }
            E::Other(_) if certificate.is_ca() => Defect::IsCa,
            _ => return error,
        };
        defect.of(role)
    }

    /// Checks that a server's certificate, which has passed [`check`](Trust::check), is for `name`.
    pub(super) fn check_name(
        &self,
        der: &CertificateDer<'_>,
        name: &ServerName<'_>,
    ) -> Result<(), Error> {
        let certificate = parse(der).ok_or(CertificateError::BadEncoding)?;
        if certificate.subject_alternative_name() != Ok(None) {
            return verify_server_name(&ParsedCertificate::try_from(der)?, name);
        }
        // As in OpenSSL, the common name counts if there is no other. That would bypass the name
        // constraints of a chain, so it is limited to the two kinds that have no chain.
        let has_no_chain = self.is_listed(der) || certificate.version() == X509Version::V1;
        match common_name(&certificate).filter(|_| has_no_chain) {
            Some(common) if common.eq_ignore_ascii_case(&name.to_str()) => Ok(()),
            Some(common) if ServerName::try_from(common).is_ok() => {
                let (expected, presented) = (name.to_owned(), vec![common.to_owned()]);
                Err(CertificateError::NotValidForNameContext { expected, presented }.into())
            }
            _ => Err(Defect::NoHostName.of(Role::Server)),
        }
    }
}

/// Accepts a node's own certificate outside its validity period, which is reported separately.
pub(super) fn ignore_dates(checked: Result<(), Error>) -> Result<(), Error> {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match checked {
        Err(Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        )) => Ok(()),
        checked => checked,
    }
}

/// Returns whether the key of `signer` has signed `message` with one of these algorithms.
pub(super) fn is_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let info = signer.public_key();
    let key = &info.subject_public_key.data;
    algorithms.iter().any(|algorithm| {
        public_key_to_spki(&algorithm.public_key_alg_id(), key).as_ref() == info.raw
            && algorithm.verify_signature(key, message, signature).is_ok()
    })
}

/// Returns the `ring` crypto provider, which needs only a C compiler to build.
#[expect(deprecated, reason = "ring's lack of post-quantum algorithms is accepted")]
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
