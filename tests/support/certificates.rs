//! A test CA, and the server and client certificate files that it signs.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use kvorum_tls::{CertificateAuthority, Certified, Subject, days_from_now};

/// A directory with `ca`, the authority; `node`, a node on the loopback interface; and `ada`, a
/// user: a `.crt` and a `.key` each.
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

    /// Puts a new certificate and its key in the place of the old ones.
    pub fn renew(&self, name: &str) {
        let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let subject = if name == "node" { Subject::Node(&hosts) } else { Subject::User(name) };
        self.write(
            name,
            &self.authority.certify(subject, days_from_now(90)).expect("a certificate"),
        );
    }

    /// The same for the node, whose certificate names this host before the others.
    pub fn renew_node_as(&self, host: &str) {
        let hosts = [host, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let certified = self.authority.certify(Subject::Node(&hosts), days_from_now(90));
        self.write("node", &certified.expect("a certificate"));
    }

    /// The same for the node, whose certificate was good until yesterday.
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

    /// The same in words of a command line.
    pub fn word(&self, name: &str) -> String {
        self.path(name).to_str().expect("UTF-8").to_owned()
    }

    /// What a node or a client is told to show the certificate `name`, and to believe this
    /// authority.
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
