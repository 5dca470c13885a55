//! The node's credentials: cluster secret, `default` password and certificates. They are read
//! before anything is opened.

use kvorum_protocol::peer::Secret;

use super::certificates::Certificates;
use super::error::ServeError;
use crate::auth::sha256;
use crate::config::Config;
use crate::peer::{read_password, read_secret};
use crate::signals::Loaded;

/// The contents of the configured credential files.
pub struct Credentials {
    /// The secret with which members authenticate.
    pub cluster_secret: Option<Secret>,
    /// The hash of the `default` user's password.
    pub password: Option<String>,
    /// The TLS files, to be watched for changes.
    pub certificates: Option<Certificates>,
    /// The current TLS configurations.
    pub tls: Loaded,
}

impl Credentials {
    /// Reads the credential files.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn read(config: &Config) -> Result<Credentials, ServeError> {
        let secret = config.cluster_secret_file.as_deref().map(read_secret).transpose();
        let cluster_secret = secret.map_err(ServeError::Secret)?;
        let mut certificates = Certificates::new(config);
        let tls = certificates.as_mut().map(Certificates::load).transpose();
        let tls = tls.map_err(ServeError::Tls)?.unwrap_or_default();
        let password = config.password_file.as_deref().map(read_password).transpose();
        let password = password.map_err(ServeError::Secret)?.map(|password| sha256(&password));
        Ok(Credentials { cluster_secret, password, certificates, tls })
    }
}
