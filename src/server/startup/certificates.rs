//! This node's certificate, for clients and peers. It is loaded at startup, and reloaded when its
//! files change or on SIGHUP. Existing connections are unaffected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use kvorum_storage::{OnDemand, ThreadOptions};
use kvorum_tls::{Concern, FileError, FileStamp, Identity, ServerFiles, Validity, stamps};

use crate::peer;
use crate::service_manager::Reload;
use crate::signals::{Control, ControlSender, FileCheck, Loaded};
use kvorum_config::{Config, Settings, TlsMode, is_wildcard};
use kvorum_console::ConsoleTls;

/// The certificate files, and their state when last loaded.
pub struct Certificates {
    files: ServerFiles,
    client_tls: TlsMode,
    peer_tls: TlsMode,
    seen: Vec<FileStamp>,
    validity: Option<Validity>,
    /// When the loaded certificate expires, in seconds since 1970, for the monitoring endpoint.
    pub expiry_s: Arc<AtomicU64>,
    /// The console's copy of the client configuration, if both are enabled.
    pub console: Option<ConsoleTls>,
    /// The last logged warning about the validity period.
    warned: Option<Concern>,
}

impl Certificates {
    /// Takes the file names from `settings`. Returns `None` if no certificate is configured.
    pub fn new(settings: &Settings) -> Option<Certificates> {
        let config = &settings.base;
        let Config { tls_cert_file, tls_key_file, tls_ca_cert_file: authority, .. } = config;
        let (certificate, key) = tls_cert_file.clone().zip(tls_key_file.clone())?;
        let files = ServerFiles {
            identity: Identity { certificate, key },
            authority: authority.clone(),
            requires_client_certificate: config.tls_require_client_cert,
            requires_tls13: settings.requires_tls13,
        };
        let Config { client_tls, peer_tls, .. } = *config;
        let (seen, expiry_s) = Default::default();
        let has_console = config.console_listen.is_some() && client_tls != TlsMode::Off;
        Some(Certificates {
            files,
            client_tls,
            peer_tls,
            seen,
            validity: None,
            expiry_s,
            console: has_console.then(ConsoleTls::default),
            warned: None,
        })
    }

    /// Loads the files.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn load(&mut self) -> Result<Loaded, FileError> {
        // Stamp before reading, so that the next check sees a concurrent change.
        self.seen = stamps(self.files.paths());
        let (clients, validity) = self.files.load()?;
        let peers = peer::Security::load(&self.files, self.peer_tls)?;
        if let Some(console) = &self.console {
            console.replace(&clients, self.files.identity.host_names()?);
        }
        self.validity = Some(validity);
        self.expiry_s.store(validity.ends_s(), Relaxed);
        let clients = (self.client_tls != TlsMode::Off).then_some(clients);
        Ok(Loaded { clients, peers })
    }

    /// Returns the thread that checks the files, and may block on the disk. A job with a [`Reload`]
    /// forces a reload. `address` is the advertised client address, which each certificate should
    /// match.
    pub fn watch(mut self, address: String, node: ControlSender) -> FileCheck {
        self.warn_about_host(&address);
        let options =
            ThreadOptions { idle_max: Duration::ZERO, ..ThreadOptions::named("kvorum-certs") };
        OnDemand::new(options, move |request: Option<Reload>| {
            if let Some(loaded) = self.reload_if_changed(request.is_some()) {
                self.warn_about_host(&address);
                node.send(Control::UseCertificates(loaded));
            }
            self.warn_about_validity(SystemTime::now());
        })
    }

    /// Reloads the files if they have changed or `is_forced`. Invalid files change nothing.
    fn reload_if_changed(&mut self, is_forced: bool) -> Option<Loaded> {
        if !is_forced && stamps(self.files.paths()) == self.seen {
            return None;
        }
        self.load().map_err(|error| log::error!("{error}; keeping the current certificate")).ok()
    }

    /// Warns if clients would reject the certificate at `address`. Peers check no host name.
    fn warn_about_host(&self, address: &str) {
        let Some((host, _)) = address.rsplit_once(':') else { return };
        if self.client_tls != TlsMode::Off
            && !is_wildcard(address)
            && matches!(self.files.identity.is_valid_for(host), Ok(false))
        {
            log::warn!(
                "{}: the certificate is not valid for {host}, so TLS clients reject this node at \
                 its advertised address {address}; use a certificate for that host, or set \
                 --advertise to a host in the certificate",
                self.files.identity.certificate.display()
            );
        }
    }

    /// Warns of the certificate's expiry, once per remaining day.
    fn warn_about_validity(&mut self, now: SystemTime) {
        let concern = self.validity.and_then(|validity| validity.concern(now));
        if let Some(concern) = concern.filter(|_| concern != self.warned) {
            log::warn!("{}: the certificate {concern}", self.files.identity.certificate.display());
        }
        self.warned = concern;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use kvorum_tls::{CertificateAuthority, Subject, days_from_now};

    #[test]
    fn files_are_read_again_when_they_change_and_a_broken_one_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let [certificate, key] = ["node.crt", "node.key"].map(|name| directory.path().join(name));
        let (authority, _) = CertificateAuthority::new(days_from_now(9)).unwrap();
        let renew = || {
            let made = authority.certify(Subject::User("node"), days_from_now(9)).unwrap();
            fs::write(&certificate, made.certificate).unwrap();
            fs::write(&key, made.key).unwrap();
        };
        renew();
        let config = Config {
            tls_cert_file: Some(certificate.clone()),
            tls_key_file: Some(key.clone()),
            client_tls: TlsMode::Optional,
            ..Config::new(&kvorum_config::RawConfig::default()).unwrap()
        };
        let mut certificates = Certificates::new(&config.into()).unwrap();
        assert!(certificates.load().unwrap().clients.is_some());
        assert!(certificates.reload_if_changed(false).is_none(), "nothing has changed");
        assert!(certificates.reload_if_changed(true).is_some(), "the reload is forced");
        fs::write(&certificate, "half").unwrap();
        assert!(certificates.reload_if_changed(false).is_none(), "it cannot be used");
        renew();
        assert!(certificates.reload_if_changed(false).is_some());
        assert!(certificates.reload_if_changed(false).is_none());
        certificates.warn_about_validity(SystemTime::now());
        std::assert_matches!(certificates.warned, Some(Concern::ExpiresSoon(_, 8 | 9)));
    }
}
