//! Reads secret files: the cluster secret, or the password of `default`.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

use kvorum_config::{SecretFile, default_password_variable};
use kvorum_protocol::limits::PASSWORD_BYTES_MAX;
use kvorum_protocol::peer::{SECRET_BYTES_MIN, Secret};
use rustix::fs::{StatVfsMountFlags, fstatvfs};

use crate::auth::OwnPassword;

/// Why a secret cannot be loaded. Displays as one line.
#[derive(Debug)]
pub struct SecretError {
    path: PathBuf,
    /// The kind of secret, for the message.
    what: &'static str,
    fault: Fault,
}

#[derive(Debug)]
enum Fault {
    Read(io::Error),
    /// The permissions.
    Exposed(u32),
    Long,
    Short,
    Empty,
    Nul,
}

impl fmt::Display for SecretError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, what) = (self.path.display(), self.what);
        match &self.fault {
            Fault::Read(error) => write!(f, "cannot read the {what} from {path}: {error}"),
            Fault::Exposed(mode) => write!(
                f,
                "{path}: the {what} is readable or writable by all users (mode {mode:03o}); run \
                 chmod 600 on the file, or mount it read-only as Kubernetes does with secrets"
            ),
            Fault::Long => {
                write!(f, "{path}: the {what} is longer than {PASSWORD_BYTES_MAX} bytes")
            }
            Fault::Empty => write!(
                f,
                "{path}: the file contains no {what}; generate one with `head -c 18 /dev/urandom \
                 | base64`"
            ),
            Fault::Nul => write!(f, "{path}: the {what} has NUL bytes; save the file as UTF-8"),
            Fault::Short => write!(
                f,
                "{path}: the {what} must be at least {SECRET_BYTES_MIN} bytes; generate \
                 one with `head -c 32 /dev/urandom | base64`"
            ),
        }
    }
}

impl std::error::Error for SecretError {}

/// Reads the cluster secret, without surrounding whitespace.
///
/// # Errors
/// The file is unreadable, accessible to all users, or too short.
pub fn read_secret(path: &Path) -> Result<Secret, SecretError> {
    let bytes = read_secret_bytes(path, "cluster secret")?;
    Ok(Secret::new(bytes).expect("the length is checked"))
}

/// Like [`read_secret`], for the secret that messages call `what`.
///
/// # Errors
/// As `read_secret`.
pub fn read_secret_bytes(path: &Path, what: &'static str) -> Result<Vec<u8>, SecretError> {
    /// A machine reads its secret again and again.
    static WARNING: Once = Once::new();
    let error = |fault| SecretError { path: path.to_owned(), what, fault };
    let file = read(path).map_err(error)?;
    if file.bytes().len() < SECRET_BYTES_MIN {
        return Err(error(Fault::Short));
    }
    if file.has_hidden_bytes() {
        WARNING.call_once(|| {
            log::warn!(
                "{}: the {what} includes a byte order mark, UTF-16 or Windows line ends, so it \
                 differs from the same text without them; copy the same file to every node",
                path.display()
            );
        });
    }
    Ok(file.bytes().to_vec())
}

/// Reads the [password](SecretFile::password) of a server.
///
/// # Errors
/// The file is unreadable, accessible to all users, or empty.
pub fn read_password(path: &Path) -> Result<OwnPassword, SecretError> {
    let error = |fault| SecretError { path: path.to_owned(), what: "password", fault };
    let file = read(path).map_err(error)?;
    if file.has_nul() {
        return Err(error(Fault::Nul));
    }
    let password = file.password().ok_or_else(|| error(Fault::Empty))?;
    if password == file.bytes() && file.lines().is_some_and(|lines| lines.len() > 1) {
        log::warn!("{}: {}", path.display(), SecretFile::ALL_LINES);
    }
    OwnPassword::new(&password).ok_or_else(|| error(Fault::Long))
}

/// Reads the password of a server from its environment.
///
/// # Errors
/// The password is too long.
pub fn read_password_variable() -> Result<Option<OwnPassword>, SecretError> {
    let error =
        || SecretError { path: "KVORUM_PASSWORD".into(), what: "password", fault: Fault::Long };
    let password = default_password_variable();
    password.map(|password| OwnPassword::new(password.as_bytes()).ok_or_else(error)).transpose()
}

fn read(path: &Path) -> Result<SecretFile, Fault> {
    let file = File::open(path).map_err(Fault::Read)?;
    let mode = file.metadata().map_err(Fault::Read)?.mode() & 0o777;
    let mount = fstatvfs(&file).map_err(|error| Fault::Read(error.into()))?;
    if is_exposed(mode, mount.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        return Err(Fault::Exposed(mode));
    }
    SecretFile::read(file).map_err(Fault::Read)
}

/// Whether other users can read or replace the secret. A world-readable file is accepted on a
/// read-only mount, where its mode cannot be changed and the mount isolates it, as with the secrets
/// of Kubernetes (mode 644) and Docker (444).
fn is_exposed(mode: u32, is_read_only: bool) -> bool {
    mode & 0o002 != 0 || mode & 0o004 != 0 && !is_read_only
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_read_only_mount_keeps_a_secret() {
        for (mode, is_read_only, expected) in [
            (0o600, false, false),
            (0o640, false, false),
            (0o644, false, true),
            (0o644, true, false),
            (0o444, true, false),
            (0o646, true, true),
        ] {
            assert_eq!(is_exposed(mode, is_read_only), expected, "{mode:o} {is_read_only}");
        }
    }

    #[test]
    fn a_secret_is_private_and_long_enough() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("secret");
        assert!(read_secret(&path).unwrap_err().to_string().contains("cannot read"));
        let write = |text: &str, mode| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        };
        write("  correct horse battery staple \n", 0o640);
        read_secret(&path).unwrap();
        write("correct horse battery staple", 0o644);
        assert!(read_secret(&path).unwrap_err().to_string().contains("mode 644"));
        write(" \n", 0o600);
        assert!(read_password(&path).unwrap_err().to_string().contains("contains no password"));
        write("two words\n", 0o600);
        assert_eq!(
            read_password(&path).unwrap().hash,
            OwnPassword::new(b"two words").unwrap().hash
        );
        write("   too short          \n\n", 0o600);
        assert!(read_secret(&path).unwrap_err().to_string().contains("at least 16 bytes"));
    }
}
