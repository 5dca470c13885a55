//! Reads certificates and keys from PEM files.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use encoding_rs_io::DecodeReaderBytes;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::failure::Failure;

/// The maximum size of a PEM file. A system's whole CA bundle takes about 250 kB.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// Why a file cannot be used. Displays as one line.
#[derive(Debug)]
pub struct FileError {
    path: PathBuf,
    fault: Fault,
}

#[derive(Debug)]
pub(super) enum Fault {
    Read(io::Error),
    Long,
    Empty,
    /// The file contains no item of the wanted type.
    Missing(Wanted),
    /// The key is encrypted with a passphrase.
    Encrypted,
    /// The PEM text cannot be decoded.
    Broken,
    /// The PEM text does not contain an X.509 certificate that can be parsed.
    Malformed,
    /// The key does not match the certificate in the given file.
    OtherKey(PathBuf),
    Unusable(Failure),
    /// The other nodes would reject the certificate.
    Refused(Failure),
}

/// The expected contents of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    Certificate,
    Key,
}

impl Fault {
    pub(super) fn at(self, path: &Path) -> FileError {
        FileError { path: path.to_owned(), fault: self }
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match &self.fault {
            Fault::Read(error) => write!(f, "{path}: cannot be read: {error}"),
            Fault::Long => write!(f, "{path}: too large for a certificate or key file"),
            Fault::Empty => write!(f, "{path}: the file is empty"),
            Fault::Missing(Wanted::Certificate) => write!(
                f,
                "{path}: contains no certificate in PEM form (-----BEGIN CERTIFICATE-----); \
                 convert DER with `openssl x509 -in {path} -out {path}.pem`, or PKCS #12 with \
                 `openssl pkcs12 -in {path} -nodes -out {path}.pem`"
            ),
            Fault::Missing(Wanted::Key) => write!(
                f,
                "{path}: contains no private key in PEM form (-----BEGIN PRIVATE KEY-----); \
                 convert DER or PKCS #12 with `openssl pkey -in {path} -out {path}.pem`"
            ),
            Fault::Encrypted => write!(
                f,
                "{path}: the key is encrypted with a passphrase; decrypt it with \
                 `openssl pkey -in {path} -out {path}.pem`"
            ),
            Fault::Broken => write!(
                f,
                "{path}: the PEM text is damaged; check that the file was copied completely"
            ),
            Fault::Malformed => write!(
                f,
                "{path}: the certificate cannot be parsed; inspect it with \
                 `openssl x509 -in {path} -noout -text`"
            ),
            Fault::OtherKey(certificate) => write!(
                f,
                "{path}: the key does not belong to the certificate in {}; if that file holds a \
                 chain, put the CA certificates last",
                certificate.display()
            ),
            Fault::Refused(failure) => {
                write!(f, "{path}: the other nodes would reject it: {}", failure.of_own())
            }
            Fault::Unusable(failure) => write!(f, "{path}: {}", failure.of_own()),
        }
    }
}

impl std::error::Error for FileError {}

fn read(path: &Path) -> Result<Vec<u8>, Fault> {
    let mut text = Vec::new();
    let file = File::open(path).map_err(Fault::Read)?;
    DecodeReaderBytes::new(file)
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut text)
        .map_err(Fault::Read)?;
    match text.len() as u64 {
        0 => Err(Fault::Empty),
        FILE_BYTES_MAX.. => Err(Fault::Long),
        _ => Ok(text),
    }
}

/// Reads a non-empty certificate chain.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let text = read(path).map_err(|fault| fault.at(path))?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match all {
        Ok(all) if all.is_empty() => Err(Fault::Missing(Wanted::Certificate).at(path)),
        Ok(all) => Ok(all),
        Err(_) => Err(Fault::Broken.at(path)),
    }
}

pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let text = read(path).map_err(|fault| fault.at(path))?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| {
        let is_locked = memchr::memmem::find(&text, b"ENCRYPTED").is_some();
        match error {
            _ if is_locked => Fault::Encrypted.at(path),
            pem::Error::NoItemsFound => Fault::Missing(Wanted::Key).at(path),
            _ => Fault::Broken.at(path),
        }
    })
}

/// Identifies one state of a file by inode, change time and length; `None` if it does not exist.
/// The change time also moves when a file that could not be read gets other permissions.
pub type FileStamp = Option<(u64, i64, i64, u64)>;

/// Returns the current stamps of these files.
pub fn stamps<'a>(paths: impl Iterator<Item = &'a Path>) -> Vec<FileStamp> {
    let stamp = |path| {
        let file = fs::metadata(path).ok()?;
        Some((file.ino(), file.ctime(), file.ctime_nsec(), file.len()))
    };
    paths.map(stamp).collect()
}
