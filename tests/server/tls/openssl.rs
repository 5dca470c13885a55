//! Certificates and keys as the usual OpenSSL commands make them: each works, or its error is a
//! plain sentence with a command that fixes it.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use kvorum_tls::{Identity, MemberConfigs};

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Exit, Server, kvorum};

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-521";
const LEAF: &str = "-addext basicConstraints=CA:FALSE";
const HOST: &str = "-addext subjectAltName=DNS:localhost";
const BY_CA: &str = "-CA ca.crt -CAkey ca.key";

/// A directory with `NAME.crt` and `NAME.key` for each name, starting with `ca`.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Files {
        let files = Files(tempfile::tempdir().unwrap());
        files.make("ca", "ca", P256);
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a shell command in the directory, and returns its output.
    fn try_shell(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(self.0.path()).stdin(Stdio::null());
        let output = command.run();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    #[track_caller]
    fn shell(&self, line: &str) {
        self.try_shell(line).unwrap();
    }

    fn make(&self, name: &str, subject: &str, flags: &str) {
        let files = format!("-keyout {name}.key -out {name}.crt");
        self.shell(&format!("openssl req -x509 -nodes -subj /CN={subject} {files} {flags}"));
    }

    /// Without extensions, OpenSSL 3.0 writes version 1.
    fn make_version_1(&self, name: &str, subject: &str, key: &str, signing: &str) {
        self.shell(&format!(
            "openssl req -new {key} -nodes -subj /CN={subject} -keyout {name}.key -out {name}.csr \
             && openssl x509 -req -in {name}.csr -out {name}.crt {signing}"
        ));
    }

    fn flags(&self, name: &str, ca: &str) -> Vec<String> {
        let flags = [("cert", name, "crt"), ("key", name, "key"), ("ca-cert", ca, "crt")];
        let flag = |(flag, name, end)| {
            format!("--tls-{flag}-file={}", self.path(&format!("{name}.{end}")).display())
        };
        flags.map(flag).into()
    }

    fn try_serve(&self, name: &str, ca: &str, more: &[&str]) -> Result<Server, Exit> {
        let flags = self.flags(name, ca);
        let flags: Vec<&str> = flags.iter().map(String::as_str).chain(more.to_vec()).collect();
        Server::try_start(&self.path(&format!("{name}.data")), &flags)
    }

    /// Runs `kvorum set` against `host`, with the certificate `name` and the CA `ca`.
    fn set(&self, server: &Server, host: &str, name: &str, ca: &str) -> Result<(), String> {
        let mut command = kvorum();
        command.args(["set", "k", "v", "--servers", server.address(), "--tls-server-name", host]);
        let output = command.args(self.flags(name, ca)).run();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(()) } else { Err(error) }
    }

    /// Returns the user that OpenSSL's client is logged in as with the certificate `name`.
    fn user(&self, server: &Server, name: &str, version: &str) -> Option<String> {
        let output = self.try_shell(&format!(
            r"printf '*2\r\n$3\r\nACL\r\n$6\r\nWHOAMI\r\n*1\r\n$4\r\nQUIT\r\n' |
              openssl s_client -quiet {version} -connect {} -cert {name}.crt -key {name}.key \
                  2>/dev/null",
            server.address()
        ));
        output.unwrap_or_else(|output| output).lines().nth(1).map(str::to_owned)
    }

    /// Checks the wording of an error, and runs the first command that it suggests for `name`.
    #[track_caller]
    fn follow(&self, error: &str, expected: &str, name: &str, more: &str) {
        assert!(error.contains(expected) && !error.contains(['{', '}']), "{expected}: {error}");
        let mut commands = error.split('`').filter(|text| text.starts_with("openssl "));
        let command = commands.next().unwrap_or_else(|| panic!("no command: {error}"));
        // An elliptic curve key is generated faster.
        self.shell(&(command.replace("NAME", name).replace("-newkey rsa:2048", P256) + more));
    }
}

fn add_ada(server: &Server) {
    let user = ["ACL", "SETUSER", "ada", "on", "+@all", "~*"];
    assert_eq!(Resp::connect(server.address()).ask(&user), ["+OK "]);
}

#[test]
fn a_server_only_certificate_is_not_offered_by_client_commands() {
    let files = Files::new();
    let flags = format!("{P256} {BY_CA} {LEAF} {HOST} -addext extendedKeyUsage=serverAuth");
    files.make("node", "localhost", &flags);
    let mut server = files.try_serve("node", "ca", &["--peer-tls=required"]).unwrap();
    add_ada(&server);
    files.set(&server, "localhost", "node", "ca").unwrap();
    assert_eq!(files.user(&server, "node", "-tls1_3"), None);
    files.follow(&server.terminate().stderr, "extended key usage clientAuth", "ada", "");
    let server = files.try_serve("node", "ca", &["--tls-require-client-cert"]).unwrap();
    let error = files.set(&server, "localhost", "node", "ca").unwrap_err();
    assert!(error.contains("clientAuth"), "{error}");
    assert_eq!(files.user(&server, "ada", "-tls1_3").as_deref(), Some("ada"));
}

#[test]
fn a_node_needs_server_usage_which_version_1_cannot_have() {
    let files = Files::new();
    files.make_version_1("node", "localhost", P256, BY_CA);
    let identity = Identity { certificate: files.path("node.crt"), key: files.path("node.key") };
    let load = || MemberConfigs::load(&identity, &files.path("ca.crt"));
    files.follow(&load().unwrap_err().to_string(), "extended key usage serverAuth", "node", "");
    load().unwrap();
}

mod slow {
    use super::*;

    #[test]
    fn version_1_works_for_servers_and_clients() {
        let files = Files::new();
        files.make_version_1("node", "localhost", P256, BY_CA);
        files.make_version_1("ada", "ada", "-newkey rsa:2048", BY_CA);
        let server = files.try_serve("node", "ca", &["--tls-require-client-cert"]).unwrap();
        add_ada(&server);
        files.set(&server, "localhost", "ada", "ca").unwrap();
        let error = files.set(&server, "db1", "ada", "ca").unwrap_err();
        assert!(error.contains("is not valid for db1, only for localhost"), "{error}");
        // Another CA with the same name, a certificate that has expired, and a weak signature.
        files.make("other", "ca", P256);
        files.make_version_1("forged", "ada", P256, "-CA other.crt -CAkey other.key");
        files.make_version_1("expired", "ada", P256, &format!("{BY_CA} -days -1"));
        files.make_version_1("by_user", "ada", P256, "-CA ada.crt -CAkey ada.key");
        files.shell("cat ada.crt >> by_user.crt");
        files.make_version_1("sha1", "ada", P256, &format!("{BY_CA} -sha1"));
        for version in ["-tls1_2", "-tls1_3"] {
            assert_eq!(files.user(&server, "ada", version).as_deref(), Some("ada"));
            assert_eq!(files.user(&server, "forged", version), None);
        }
        for name in ["forged", "expired", "by_user", "sha1"] {
            assert!(files.set(&server, "localhost", name, "ca").is_err(), "{name}");
        }
        assert!(files.set(&server, "localhost", "ada", "other").is_err());
    }

    #[test]
    fn a_self_signed_certificate_works_as_its_own_ca() {
        let files = Files::new();
        files.make("stranger", "localhost", &format!("{P256} {HOST}"));
        for (name, flags) in [("usual", HOST), ("nameless", ""), ("leaf", LEAF)] {
            files.make(name, "localhost", &format!("{P256} {flags}"));
            let server = files.try_serve(name, name, &["--tls-require-client-cert"]).unwrap();
            files.set(&server, "localhost", name, name).unwrap();
            assert!(
                files.set(&server, "db1", name, name).unwrap_err().contains("is not valid for db1")
            );
            assert!(files.set(&server, "localhost", "stranger", name).is_err());
            let error = files.set(&server, "localhost", name, "stranger").unwrap_err();
            assert!(error.contains("the certificate itself if it is self-signed"), "{error}");
        }
        let mut flags = files.flags("usual", "usual");
        flags.push("--peer-tls=required".to_owned());
        let cluster =
            Cluster::start_with(2, 0, &flags.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(cluster.text(cluster.leader()).ask("SET k v"), "OK");
    }

    #[test]
    fn supported_keys_work_and_others_are_named() {
        let files = Files::new();
        for (key, unsupported) in [
            ("-newkey ed25519", None),
            ("-newkey ec -pkeyopt ec_paramgen_curve:P-384", None),
            (P521, Some("(P-521)")),
            ("-newkey ed448", Some("(Ed448)")),
            ("-newkey rsa:1024", Some("(RSA with 1024 bits)")),
            ("-newkey rsa-pss -pkeyopt rsa_keygen_bits:2048", Some("(RSA-PSS)")),
            ("-newkey ec -pkeyopt ec_paramgen_curve:secp256k1", Some("(the elliptic curve 1.3.")),
        ] {
            files.make("localhost", "localhost", &format!("{key} {BY_CA} {LEAF} {HOST}"));
            if let Some(name) = unsupported {
                let exit = files.try_serve("localhost", "ca", &[]).err().expect("it is refused");
                files.follow(exit.error_line(), name, "localhost", "");
            }
            let server = files.try_serve("localhost", "ca", &[]).unwrap();
            files.set(&server, "localhost", "localhost", "ca").unwrap();
        }
    }

    #[test]
    fn other_encodings_are_converted_by_the_suggested_command() {
        let files = Files::new();
        files.make("node", "localhost", &format!("{P256} {BY_CA} {LEAF} {HOST}"));
        let pass = " -passin pass:secret";
        for (file, command, expected, more) in [
            ("key", "pkey -aes256 -passout pass:secret", "encrypted", pass),
            ("key", "ec -aes256 -passout pass:secret", "encrypted", pass),
            ("key", "pkey -outform der", "no private key in PEM form", ""),
            ("crt", "x509 -outform der", "no certificate in PEM form", ""),
            ("crt", "x509 -trustout", "no certificate in PEM form", ""),
        ] {
            files.shell(&format!(
                "openssl {command} -in node.{file} -out new && mv new node.{file}"
            ));
            let exit = files.try_serve("node", "ca", &[]).err().expect("it is refused");
            files.follow(exit.error_line(), expected, "", more);
            files.shell(&format!("mv node.{file}.pem node.{file}"));
            files.try_serve("node", "ca", &[]).unwrap();
        }
    }

    #[test]
    fn a_client_names_the_defect_of_a_server_certificate() {
        let files = Files::new();
        files.make("ada", "ada", &format!("{P256} {BY_CA} {LEAF}"));
        files.make("p521", "p521", P521);
        files.shell("cat ca.crt p521.crt > both.crt");
        for (flags, expected) in [
            (format!("{BY_CA} {LEAF}"), "has no host name in subjectAltName"),
            (format!("{BY_CA} {HOST} -addext basicConstraints=CA:TRUE"), "is a CA certificate"),
            (format!("{BY_CA} {LEAF} {HOST} -sha1"), "unsupported algorithm"),
            (
                format!("{BY_CA} {LEAF} {HOST} -addext extendedKeyUsage=clientAuth"),
                "usage serverAuth",
            ),
            (
                format!("-CA p521.crt -CAkey p521.key {LEAF} {HOST}"),
                "CA with an unsupported key (P-521)",
            ),
        ] {
            files.make("localhost", "localhost", &format!("{P256} {flags}"));
            let server = files.try_serve("localhost", "ca", &[]).unwrap();
            let error = files.set(&server, "localhost", "ada", "both").unwrap_err();
            files.follow(&error, expected, "localhost", "");
        }
    }
}
