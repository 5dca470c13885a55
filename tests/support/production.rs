//! The setup of `docs/production.md`: TLS, a password file, three users, and `default` disabled.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use super::certificates::Certificates;
use super::process::output_of;
use super::server::kvorum;

/// The certificates and the passwords of an installation.
pub struct Production {
    pub certificates: Certificates,
}

impl Default for Production {
    fn default() -> Production {
        let production = Production { certificates: Certificates::new() };
        for user in ["default", "admin", "app", "backup"] {
            let file = production.password_file(user);
            fs::write(&file, Production::password(user)).unwrap();
            fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
        }
        production
    }
}

impl Production {
    pub fn password(user: &str) -> String {
        format!("the-password-of-{user}")
    }

    fn password_file(&self, user: &str) -> String {
        self.certificates.word(&format!("{user}.password"))
    }

    pub fn authority(&self) -> String {
        self.certificates.word("ca.crt")
    }

    /// Returns the flags that all nodes have.
    pub fn node_flags(&self) -> Vec<String> {
        let password = self.password_file("default");
        let flags = ["--tls", "required", "--peer-tls", "required", "--password-file", &password];
        [flags.map(str::to_owned).into(), self.certificates.flags("node")].concat()
    }

    /// Returns the command `kvorum`, with the credentials of a user in its environment.
    pub fn command(&self, user: &str) -> Command {
        let mut command = kvorum();
        command.env("KVORUM_TLS_CA_CERT_FILE", self.authority()).env("KVORUM_USER", user);
        command.env("KVORUM_CLIENT_PASSWORD_FILE", self.password_file(user));
        command
    }

    /// Runs `kvorum` with the words of `line`, which must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, user: &str, servers: &str, line: &str) -> String {
        output_of(self.command(user).args(["--servers", servers]).args(line.split(' ')))
    }

    /// Creates the users, and disables `default`.
    pub fn create_users(&self, servers: &str) {
        let [admin, app, backup] = ["admin", "app", "backup"].map(|it| self.password_file(it));
        self.run(
            "default",
            servers,
            &format!("user add admin --admin --new-password-file {admin}"),
        );
        for line in [
            &format!("user add app --write app:* --new-password-file {app}"),
            &format!("user add backup --new-password-file {backup}"),
            "user set backup resetkeys resetchannels nocommands +backup etcd%R~*",
            "user set default off",
        ] {
            self.run("admin", servers, line);
        }
    }

    /// Runs `redis-cli -c` with the words of `line`, and returns its output.
    #[track_caller]
    pub fn redis_cli(&self, user: &str, address: &str, line: &str) -> String {
        let (host, port) = address.rsplit_once(':').expect("an address has a port");
        let mut command = Command::new("redis-cli");
        command.args(["-c", "--tls", "--cacert", &self.authority(), "-h", host, "-p", port]);
        command.args(["--user", user]).env("REDISCLI_AUTH", Production::password(user));
        output_of(command.args(line.split(' ')))
    }
}
