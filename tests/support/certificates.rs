//! A test CA, and the server and client certificate files that it signs.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use kvorum_tls::{CertificateAuthority, Certified, Subject, days_from_now};

/// A directory with a `.crt` and a `.key` each for the CA `ca`, the loopback server `node` and the
/// user `ada`.
pub struct Certificates {
    directory: tempfile::TempDir,
    authority: CertificateAuthority,
}

impl Certificates {
    pub fn new() -> Certificates {
        let (authority, own) = CertificateAuthority::new(days_from_now(365)).expect("an authority");
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let certificates = Certificates { directory, authority };
        certificates.write("ca", &own);
        certificates.renew("node");
        certificates.renew("ada");
        certificates
    }

    /// Replaces a certificate and its key.
    pub fn renew(&self, name: &str) {
        let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let subject = if name == "node" { Subject::Node(&hosts) } else { Subject::User(name) };
        self.write(
            name,
            &self.authority.certify(subject, days_from_now(90)).expect("a certificate"),
        );
    }

    /// Renews the node's certificate, with this host as its first name.
    pub fn renew_node_as(&self, host: &str) {
        self.renew_node_for(&[host, "localhost", "127.0.0.1", "::1"].map(str::to_owned));
    }

    pub fn renew_node_for(&self, hosts: &[String]) {
        let certified = self.authority.certify(Subject::Node(hosts), days_from_now(90));
        self.write("node", &certified.expect("a certificate"));
    }

    /// Replaces the node's certificate with one that expired yesterday.
    pub fn expire_node(&self) {
        let valid = days_from_now(0);
        let day = Duration::from_secs(86_400);
        let valid = valid.start - 2 * day..valid.end - day;
        let certified = self.authority.certify(Subject::Node(&["localhost".to_owned()]), valid);
        self.write("node", &certified.expect("a certificate"));
    }

    /// Replaces the certificate of the node or of a user with one that expires at `end`.
    pub fn renew_until(&self, name: &str, end: SystemTime) {
        let hosts = ["localhost".to_owned()];
        let subject = if name == "node" { Subject::Node(&hosts) } else { Subject::User(name) };
        let certified = self.authority.certify(subject, days_from_now(0).start..end);
        self.write(name, &certified.expect("a certificate"));
    }

    fn write(&self, name: &str, certified: &Certified) {
        for (end, text) in [("crt", &certified.certificate), ("key", &certified.key)] {
            fs::write(self.path(&format!("{name}.{end}")), text).expect("there is room");
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the path of a file as a command-line argument.
    pub fn word(&self, name: &str) -> String {
        self.path(name).to_str().expect("UTF-8").to_owned()
    }

    /// Returns the flags that present the certificate `name` and trust this CA.
    pub fn flags(&self, name: &str) -> Vec<String> {
        let [certificate, key] = ["crt", "key"].map(|end| self.word(&format!("{name}.{end}")));
        let flags = ["--tls-cert-file", "--tls-key-file", "--tls-ca-cert-file"].map(str::to_owned);
        flags
            .into_iter()
            .zip([certificate, key, self.word("ca.crt")])
            .flat_map(<[_; 2]>::from)
            .collect()
    }
}
