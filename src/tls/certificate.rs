//! Reads the fields of a certificate: validity, names, key type and extended key usage.

use std::fmt;
use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry as oid;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::PublicKey;
use x509_parser::time::ASN1Time;

/// A certificate that expires within this time causes a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 86_400);

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    not_before: ASN1Time,
    not_after: ASN1Time,
}

/// A warning about a certificate's validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// The certificate is not valid yet.
    NotYetValid(ASN1Time),
    /// The certificate has expired.
    Expired(ASN1Time),
    /// The certificate expires in the given number of days.
    ExpiresSoon(ASN1Time, u64),
}

/// The side of a connection on which a certificate is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The side that accepts the connection.
    Server,
    /// The side that connects.
    Client,
}

/// Parses a certificate of any X.509 version.
pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

impl From<&X509Certificate<'_>> for Validity {
    fn from(certificate: &X509Certificate<'_>) -> Validity {
        let validity = certificate.validity();
        Validity { not_before: validity.not_before, not_after: validity.not_after }
    }
}

impl Validity {
    /// Checks that the certificate is valid at `now`.
    pub(super) fn check(&self, now: UnixTime) -> Result<(), Error> {
        match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
            now if now < self.not_before.timestamp() => Err(CertificateError::NotValidYet.into()),
            now if now > self.not_after.timestamp() => Err(CertificateError::Expired.into()),
            _ => Ok(()),
        }
    }

    /// Returns the expiry time as a Unix timestamp in seconds.
    #[must_use]
    pub fn ends_s(&self) -> u64 {
        u64::try_from(self.not_after.timestamp()).unwrap_or_default()
    }

    /// Returns a warning if the certificate is invalid at `now` or expires soon.
    #[must_use]
    pub fn concern(&self, now: SystemTime) -> Option<Concern> {
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let seconds = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or_default();
        let (from, until) = (seconds(self.not_before), seconds(self.not_after));
        match until.saturating_sub(now) {
            _ if now < from => Some(Concern::NotYetValid(self.not_before)),
            0 => Some(Concern::Expired(self.not_after)),
            left if left <= EXPIRY_WARNING.as_secs() => {
                Some(Concern::ExpiresSoon(self.not_after, left / 86_400))
            }
            _ => None,
        }
    }
}

impl fmt::Display for Concern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Concern::NotYetValid(from) => {
                write!(f, "is not valid before {from}, so clients reject it; check the clock")
            }
            Concern::Expired(until) => {
                write!(f, "expired at {until}, so clients reject it; replace the file")
            }
            Concern::ExpiresSoon(until, days) => {
                write!(f, "expires in {days} days, at {until}; replace the file")
            }
        }
    }
}

/// Returns the user that a certificate identifies: the subject's common name, or else its first DNS
/// name or email address.
#[must_use]
pub fn user_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = parse(certificate)?;
    if let Some(name) = common_name(&parsed) {
        return Some(name.to_owned());
    }
    let names = parsed.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) => Some((*name).to_owned()),
        _ => None,
    })
}

pub(super) fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().next()?.as_str().ok()
}

/// Returns whether the extended key usage includes `role`; `None` if there is no such extension,
/// which allows every role.
pub(super) fn declares(certificate: &X509Certificate<'_>, role: Role) -> Option<bool> {
    let Ok(usage) = certificate.extended_key_usage() else { return Some(false) };
    usage.map(|it| if role == Role::Server { it.value.server_auth } else { it.value.client_auth })
}

/// Names the type of the certificate's key: as `Err` if its signatures cannot be verified.
pub(super) fn key_type(certificate: &X509Certificate<'_>) -> Result<String, String> {
    let key = certificate.public_key();
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
        let name = format!("RSA with {bits} bits");
        return if (2048..=8192).contains(&bits) { Ok(name) } else { Err(name) };
    }
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    let kind = curve.as_ref().unwrap_or(&key.algorithm.algorithm);
    let known = [
        (oid::OID_EC_P256, Ok("P-256")),
        (oid::OID_NIST_EC_P384, Ok("P-384")),
        (oid::OID_SIG_ED25519, Ok("Ed25519")),
        (oid::OID_NIST_EC_P521, Err("P-521")),
        (oid::OID_SIG_ED448, Err("Ed448")),
        (oid::OID_PKCS1_RSASSAPSS, Err("RSA-PSS")),
        (oid::OID_KEY_TYPE_DSA, Err("DSA")),
        (oid::OID_KEY_TYPE_EC_PUBLIC_KEY, Err("an elliptic curve with explicit parameters")),
    ];
    match known.into_iter().find(|(oid, _)| oid == kind) {
        Some((_, name)) => name.map(str::to_owned).map_err(str::to_owned),
        None if curve.is_some() => Err(format!("the elliptic curve {kind}")),
        None => Err(format!("the algorithm {kind}")),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
    use rustls::pki_types::pem::PemObject as _;

    use super::*;
    use crate::{CertificateAuthority, Subject};

    #[test]
    fn a_certificate_names_a_user() {
        for (common_name, others, expected) in [
            (Some("ada"), &["host.example"][..], Some("ada")),
            (None, &["192.0.2.1", "host.example"], Some("host.example")),
            (None, &["ada@example.com"], Some("ada@example.com")),
            (None, &["192.0.2.1"], None),
        ] {
            let others: Vec<String> = others.iter().map(|other| (*other).to_owned()).collect();
            let mut params = CertificateParams::new(others).unwrap();
            params.distinguished_name = DistinguishedName::new();
            if let Some(name) = common_name {
                params.distinguished_name.push(DnType::CommonName, name);
            }
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            assert_eq!(user_of(certificate.der()).as_deref(), expected);
        }
        assert_eq!(user_of(&CertificateDer::from(vec![0x30, 0x80])), None);
    }

    #[test]
    fn an_expiring_certificate_causes_a_warning() {
        let now = SystemTime::now();
        let day = Duration::from_secs(86_400);
        let (authority, _) = CertificateAuthority::new(now - day..now + day).unwrap();
        for (valid, expected) in [
            (now - day..now + 365 * day, None),
            (now - day..now + 31 * day, None),
            (now - day..now + 12 * day - day / 2, Some("expires in 11 days")),
            (now - 9 * day..now - day, Some("expired at")),
            (now + day..now + 365 * day, Some("is not valid before")),
        ] {
            let certified = authority.certify(Subject::User("ada"), valid).unwrap();
            let certificate = CertificateDer::from_pem_slice(certified.certificate.as_bytes());
            let concern = Validity::from(&parse(&certificate.unwrap()).unwrap()).concern(now);
            let words = concern.map(|concern| concern.to_string()).unwrap_or_default();
            assert_eq!(concern.is_some(), expected.is_some(), "{words}");
            assert!(words.starts_with(expected.unwrap_or_default()), "{words}");
        }
    }
}
