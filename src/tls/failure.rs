//! TLS errors as plain sentences with a remedy.

use std::fmt;
use std::io;
use std::net::IpAddr;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError};

use super::defect::Defective;

/// The message of a failure for which [`Failure::is_no_tls`] is true.
pub const NO_TLS: &str = "the peer is not using TLS";

/// A TLS protocol error, as opposed to a socket error. It converts to an [`io::Error`] of kind
/// `InvalidData` with the same message.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure(Error);

impl Failure {
    /// Returns whether the other side sent data that is not TLS.
    #[must_use]
    pub fn is_no_tls(&self) -> bool {
        matches!(self.0, Error::InvalidMessage(InvalidMessage::InvalidContentType))
    }

    /// Describes the failure as one of this side's own certificate.
    pub(super) fn of_own(&self) -> String {
        match &self.0 {
            Error::InvalidCertificate(error) => format!("the certificate {}", certificate(error)),
            _ => self.to_string(),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure(error)
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, failure)
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Error::InvalidCertificate(error) => {
                write!(f, "the peer's certificate {}", certificate(error))
            }
            Error::NoCertificatesPresented => f.write_str(
                "the peer presented no certificate, but one is required; a client presents none \
                 if its certificate is server-only or has an unsupported key",
            ),
            Error::AlertReceived(alert) => refusal(*alert, f),
            Error::InvalidMessage(InvalidMessage::InvalidContentType) => f.write_str(NO_TLS),
            Error::PeerIncompatible(reason) => {
                write!(f, "no TLS version or cipher in common with the peer: {}", words(reason))
            }
            other => write!(f, "TLS: {other}"),
        }
    }
}

/// Returns the rest of a sentence that begins with "the certificate".
fn certificate(error: &CertificateError) -> String {
    let unverified = |reason: String| {
        format!("cannot be verified: {reason}; inspect it with `openssl x509 -noout -text`")
    };
    match error {
        // The signature is bad when two CAs have the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is signed by an untrusted CA; add that CA, or the certificate itself if it is \
             self-signed, to --tls-ca-cert-file"
                .to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired; renew it".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; check the clocks".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "is not valid for {}, only for {}; connect to that name, or set it with \
             --tls-server-name",
            expected.to_str(),
            presented.iter().map(|name| plain(name)).collect::<Vec<_>>().join(", ")
        ),
        CertificateError::Other(OtherError(error)) if error.is::<Defective>() => error.to_string(),
        CertificateError::Other(OtherError(error)) => unverified(words(error)),
        other => unverified(words(other)),
    }
}

/// Turns the name of an error variant, such as `BadEncoding`, into lower-case words.
fn words(error: &dyn fmt::Debug) -> String {
    let (mut words, mut was_lower) = (String::new(), false);
    for letter in format!("{error:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if was_lower && letter.is_ascii_uppercase() {
            words.push(' ');
        }
        was_lower = !letter.is_ascii_uppercase();
        words.push(letter.to_ascii_lowercase());
    }
    words
}

/// Extracts the plain name from debug output such as `DnsName("localhost")` or `IpAddress(0::1)`.
fn plain(name: &str) -> String {
    let inner = name.split_once('(').and_then(|(_, inner)| inner.strip_suffix(')'));
    let inner = inner.unwrap_or(name).trim_matches('"');
    inner.parse::<IpAddr>().map_or_else(|_| inner.to_owned(), |address| address.to_string())
}

/// Describes an alert that the other side has sent.
fn refusal(alert: AlertDescription, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let why = match alert {
        // The other side sends `DecryptError` if it trusts a different CA with the same name.
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it does not trust the CA of our certificate"
        }
        AlertDescription::CertificateExpired => "our certificate has expired",
        AlertDescription::CertificateRequired => {
            "it requires a certificate with the extended key usage clientAuth (--tls-cert-file, \
             --tls-key-file)"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "it does not accept our certificate; its log has the reason"
        }
        AlertDescription::ProtocolVersion => "it requires another TLS version",
        other => return write!(f, "the peer aborted the TLS connection: {}", words(&other)),
    };
    write!(f, "the peer aborted the TLS connection: {why}")
}
