//! Certificates that OpenSSL can make and kvorum cannot use, each with the command that fixes it.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};

use super::certificate::Role;

pub(super) const SUPPORTED_KEYS: &str = "RSA with 2048 to 4096 bits, P-256, P-384 and Ed25519";

/// A reason why a certificate cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    /// Its key is of this unsupported type.
    Key(String),
    /// The key of its CA is of this unsupported type.
    IssuerKey(String),
    /// It is signed with an unsupported algorithm.
    Signature,
    /// It has version 1, and no listed CA has signed it directly.
    Version1,
    /// It is a CA certificate that is not listed.
    IsCa,
    /// Its extended key usage does not allow the role.
    Usage,
    /// It has no subject alternative name.
    NoHostName,
}

/// Displays as the rest of a sentence that begins with "the certificate".
#[derive(Debug)]
pub(super) struct Defective {
    defect: Defect,
    role: Role,
}

impl Defect {
    /// The error for a certificate in this role.
    pub(super) fn of(self, role: Role) -> Error {
        CertificateError::Other(OtherError(Arc::new(Defective { defect: self, role }))).into()
    }
}

impl std::error::Error for Defective {}

impl fmt::Display for Defective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.defect {
            Defect::Key(key) => {
                write!(f, "has an unsupported key ({key}); supported keys are {SUPPORTED_KEYS}")?;
            }
            Defect::IssuerKey(key) => write!(
                f,
                "is signed by a CA with an unsupported key ({key}); supported keys are \
                 {SUPPORTED_KEYS}; create a new CA with `kvorum certificates new`"
            )?,
            Defect::Signature => f.write_str(
                "is signed with an unsupported algorithm, such as SHA-1, or ECDSA with SHA-512",
            )?,
            Defect::Version1 => f.write_str(
                "has X.509 version 1, which is accepted only if a CA in --tls-ca-cert-file has \
                 signed it directly, with SHA-256 or SHA-384",
            )?,
            Defect::IsCa => f.write_str("is a CA certificate (basicConstraints=CA:TRUE)")?,
            Defect::Usage => {
                let usage = if self.role == Role::Server { "serverAuth" } else { "clientAuth" };
                write!(f, "does not have the extended key usage {usage}")?;
            }
            Defect::NoHostName => f.write_str("has no host name in subjectAltName")?,
        }
        // A user's certificate must not get serverAuth, which would make it a node's.
        let extensions = match self.role {
            Role::Server => "serverAuth,clientAuth -addext subjectAltName=DNS:NAME",
            Role::Client => "clientAuth",
        };
        write!(
            f,
            "; issue a new certificate with `openssl req -x509 -newkey rsa:2048 -nodes -days 365 \
             -CA ca.crt -CAkey ca.key -subj /CN=NAME -keyout NAME.key -out NAME.crt -addext \
             basicConstraints=CA:FALSE -addext extendedKeyUsage={extensions}`"
        )
    }
}
