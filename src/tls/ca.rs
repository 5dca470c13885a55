//! A minimal CA for deployments without one. It issues node and user certificates.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};

use crate::certificate::parse;

pub use rcgen::Error as SigningError;

/// Certificates are backdated by this much, to tolerate clock skew.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// Signs certificates.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its private key, both in PEM form.
pub struct Certified {
    /// The public certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// The subject of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// A node with these host names and IP addresses. It also acts as a client of other nodes.
    Node(&'a [String]),
    /// A user with this name.
    User(&'a str),
}

/// Returns a validity period that ends `days` from now and starts `CLOCK_SKEW` ago.
#[must_use]
pub fn days_from_now(days: u32) -> Range<SystemTime> {
    let now = SystemTime::now();
    now - CLOCK_SKEW..now + Duration::from_secs(86_400) * days
}

/// Returns whether `host` is a valid DNS name, wildcard name or IP address for a certificate.
#[must_use]
pub fn is_host(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host);
    !host.ends_with('.') && ServerName::try_from(name).is_ok()
}

impl CertificateAuthority {
    /// Creates a CA, and returns it with the certificate that clients and servers must trust.
    ///
    /// # Errors
    /// Key generation or signing fails, which is not expected.
    pub fn new(
        valid: Range<SystemTime>,
    ) -> Result<(CertificateAuthority, Certified), SigningError> {
        let mut params = params(&[], "kvorum authority", valid)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = generate_key()?;
        let certificate = params.self_signed(&key)?.pem();
        let certified = Certified { certificate, key: key.serialize_pem() };
        Ok((CertificateAuthority { issuer: Issuer::new(params, key) }, certified))
    }

    /// Loads a CA from its certificate and key in PEM form. Returns `None` if the key belongs to
    /// another certificate.
    ///
    /// # Errors
    /// The texts are not a valid CA certificate and key.
    pub fn from_pem(
        certificate: &str,
        key: &str,
    ) -> Result<Option<CertificateAuthority>, SigningError> {
        let der = CertificateDer::from_pem_slice(certificate.as_bytes());
        let (der, key) =
            (der.map_err(|_| SigningError::CouldNotParseCertificate)?, KeyPair::from_pem(key)?);
        let parsed = parse(&der).ok_or(SigningError::CouldNotParseCertificate)?;
        let is_own = *parsed.public_key().subject_public_key.data == *key.public_key_raw();
        let issuer = Issuer::from_ca_cert_der(&der, key)?;
        Ok(is_own.then_some(CertificateAuthority { issuer }))
    }

    /// Generates a key and issues a certificate for it.
    ///
    /// # Errors
    /// A name is not valid in a certificate.
    pub fn certify(
        &self,
        subject: Subject<'_>,
        valid: Range<SystemTime>,
    ) -> Result<Certified, SigningError> {
        let mut params = match subject {
            Subject::Node(hosts) => params(hosts, hosts.first().map_or("", String::as_str), valid)?,
            Subject::User(name) => params(&[], name, valid)?,
        };
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match subject {
            Subject::Node(_) => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Subject::User(_) => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let key = generate_key()?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Certified { certificate, key: key.serialize_pem() })
    }
}

fn params(
    hosts: &[String],
    common_name: &str,
    valid: Range<SystemTime>,
) -> Result<CertificateParams, SigningError> {
    let time = |time: SystemTime| {
        date_time_ymd(1970, 1, 1) + time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    };
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = time(valid.start);
    params.not_after = time(valid.end);
    Ok(params)
}

/// Generates a P-256 key. With P-384, the library's default, a handshake takes many times the CPU.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_loads_only_with_its_own_key() {
        let [one, other] = [(); 2].map(|()| CertificateAuthority::new(days_from_now(1)).unwrap().1);
        let loads = |key| CertificateAuthority::from_pem(&one.certificate, key).unwrap().is_some();
        assert_eq!([loads(&one.key), loads(&other.key)], [true, false]);
    }

    #[test]
    fn keys_have_the_curve_with_the_fastest_handshake() {
        let valid = || SystemTime::UNIX_EPOCH..SystemTime::now();
        let (authority, own) = CertificateAuthority::new(valid()).unwrap();
        for Certified { key, .. } in [own, authority.certify(Subject::User("u"), valid()).unwrap()]
        {
            assert!(KeyPair::from_pem(&key).unwrap().is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256));
        }
    }
}
