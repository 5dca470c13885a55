//! Checks the certificate of the other side of a handshake, for clients, servers and peers.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::prelude::X509Version;

use super::certificate::{Role, declares, parse};
use super::defect::Defect;
use super::trust::{Trust, is_signed};

/// The role of the other side.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remote {
    /// A server, whose certificate must match the host name, unless it is `pinned`.
    Server { pinned: Option<CertificateDer<'static>> },
    /// A client, which may connect without a certificate unless one is required.
    Client { requires_certificate: bool },
    /// Another node, in either direction.
    Peer,
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Trust,
    pub(super) remote: Remote,
}

impl Verifier {
    /// Checks everything except the host name.
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let role = match self.remote {
            Remote::Client { .. } => Role::Client,
            Remote::Server { .. } | Remote::Peer => Role::Server,
        };
        // Many user certificates have no extended key usage, and must not pass for a node's. A
        // listed certificate is exempt: its key could sign a node's certificate anyway.
        if self.remote == Remote::Peer
            && !self.trust.is_listed(certificate)
            && parse(certificate).and_then(|parsed| declares(&parsed, role)) != Some(true)
        {
            return Err(Defect::Usage.of(role));
        }
        self.trust.check(role, certificate, intermediates, now)
    }
}

fn check_tls12_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    der: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(certificate) = parse(der).filter(|it| it.version() == X509Version::V1) else {
        return verify_tls12_signature(message, der, signed, algorithms);
    };
    let is_valid = algorithms.mapping.iter().any(|(scheme, algorithms)| {
        *scheme == signed.scheme && is_signed(&certificate, algorithms, message, signed.signature())
    });
    match is_valid {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

fn check_tls13_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    der: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = parse(der).ok_or(CertificateError::BadEncoding)?;
    let key = certificate.public_key().raw.into();
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

/// The methods that both verifier traits have in common, given the field with the algorithms.
macro_rules! signature_methods {
    ($($field:tt).+) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_tls12_signature(&self.$($field).+, message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_tls13_signature(&self.$($field).+, message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$($field).+.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if matches!(&self.remote, Remote::Server { pinned: Some(it) } if it[..] == certificate[..])
        {
            return Ok(ServerCertVerified::assertion());
        }
        self.check(certificate, intermediates, now)?;
        if self.remote != Remote::Peer {
            self.trust.check_name(certificate, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(trust.algorithms);
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.remote != Remote::Client { requires_certificate: false }
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!(trust.algorithms);
}

/// Accepts any certificate of a server, for health checks with `TLSSkipVerify`.
#[derive(Debug)]
pub(super) struct AnyServer {
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(algorithms);
}
