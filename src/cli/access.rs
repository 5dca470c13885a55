//! TLS and authentication for the client commands. No flag takes a password, because other local
//! users can read the arguments; only a URL can contain one.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use kvorum_client::{Identity, Login, Options, Tls};
use kvorum_config::{Config, SecretFile};
use kvorum_protocol::limits::PASSWORD_BYTES_MAX;

use crate::address::UrlSettings;

/// Holds the user name.
const USER: &str = "KVORUM_USER";

/// Holds the password itself.
pub(super) const PASSWORD: &str = "KVORUM_PASSWORD";

/// The same as `--password-file`, for clients only.
const CLIENT_PASSWORD_FILE: &str = "KVORUM_CLIENT_PASSWORD_FILE";

/// The same as `--password-file`, for clients and for `kvorum serve`.
pub(super) const PASSWORD_FILE: &str = "KVORUM_PASSWORD_FILE";

/// The user for a password that is given without a name.
pub(super) const USER_DEFAULT: &str = "default";

/// Line ends after a password in a variable are ignored.
const LINE_ENDS: [char; 2] = ['\r', '\n'];

#[derive(Debug, Default, clap::Args)]
pub(super) struct AccessFlags {
    /// Connect with TLS; any other --tls flag and a rediss:// URL imply this
    ///
    /// KVORUM_TLS also accepts the values of `kvorum serve`: required and optional mean true, and
    /// off means false.
    #[arg(long, env = "KVORUM_TLS", hide_env_values = true, value_name = "true|false",
          num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_parser = switch)]
    tls: Option<Switch>,

    /// CA certificates (PEM) that verify the servers [default: the system trust store]
    #[arg(long, env = "KVORUM_TLS_CA_CERT_FILE", hide_env_values = true, value_name = "FILE")]
    tls_ca_cert_file: Option<OsString>,

    /// Client certificate (PEM), for servers that request one
    #[arg(long, env = "KVORUM_TLS_CERT_FILE", hide_env_values = true, value_name = "FILE")]
    tls_cert_file: Option<OsString>,

    /// Private key of the client certificate [default: read from the certificate file]
    #[arg(long, env = "KVORUM_TLS_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    tls_key_file: Option<OsString>,

    /// Name to expect in the server certificates [default: the host in --servers]
    #[arg(long, env = "KVORUM_TLS_SERVER_NAME", hide_env_values = true, value_name = "NAME")]
    tls_server_name: Option<String>,

    /// User to authenticate as [env: KVORUM_USER] [default: `default`, if a password is given]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,

    /// File with the password, and optional # comments after it [env: KVORUM_CLIENT_PASSWORD_FILE]
    ///
    /// Without this flag, the password comes from the first of: the URL, KVORUM_PASSWORD (the
    /// password itself), KVORUM_CLIENT_PASSWORD_FILE and KVORUM_PASSWORD_FILE. The last one also
    /// sets the password of a server started in the same environment. If --user is given without a
    /// password, the command prompts for it.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// The settings from the URLs in `--servers`. They override the environment.
    #[arg(skip)]
    pub url: UrlSettings,

    /// Cached, so that the user is prompted only once.
    #[arg(skip)]
    login: OnceLock<Option<Login>>,
}

/// The value of `--tls`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Switch {
    Unset,
    Off,
    On,
}

fn switch(word: &str) -> Result<Switch, String> {
    match word {
        // An empty variable counts as unset.
        "" => Ok(Switch::Unset),
        "false" | "off" => Ok(Switch::Off),
        "true" | "optional" | "required" => Ok(Switch::On),
        _ => Err("expected true or false".into()),
    }
}

/// The reason that no password could be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum PasswordError {
    #[error("cannot read the password file {0}: {1}")]
    File(PathBuf, io::Error),
    #[error("{0}: the file contains no password; put it in the first line")]
    Empty(PathBuf),
    #[error("{0}: the file is not valid UTF-8; save it as UTF-8")]
    Binary(PathBuf),
    #[error("{0}: the password is longer than {PASSWORD_BYTES_MAX} bytes; use a shorter one")]
    Long(PathBuf),
    #[error(
        "no password for user {0} and no terminal to prompt on; use --password-file or set \
         KVORUM_PASSWORD"
    )]
    NoTerminal(String),
    #[error("no password was entered: {0}")]
    Prompt(io::Error),
}

impl AccessFlags {
    /// Converts the flags to client library options.
    pub(super) fn options(&self) -> Result<Options, PasswordError> {
        Ok(Options { tls: self.tls(), login: self.login()?, ..Options::default() })
    }

    fn tls(&self) -> Option<Tls> {
        let path = |word: &Option<OsString>| given(word.as_deref()).map(PathBuf::from);
        let authority = path(&self.tls_ca_cert_file);
        let certificate = path(&self.tls_cert_file);
        let server_name = self.tls_server_name.clone().filter(|name| !name.is_empty());
        let is_on = match self.tls.unwrap_or(Switch::Unset) {
            Switch::Unset => authority.is_some() || certificate.is_some() || server_name.is_some(),
            other => other == Switch::On,
        };
        let identity = certificate.map(|certificate| {
            let key = path(&self.tls_key_file).unwrap_or_else(|| certificate.clone());
            Identity { certificate, key }
        });
        (is_on || self.url.has_tls).then_some(Tls { authority, identity, server_name })
    }

    fn login(&self) -> Result<Option<Login>, PasswordError> {
        if let Some(login) = self.login.get() {
            return Ok(login.clone());
        }
        let flag = self.user.clone().filter(|user| !user.is_empty());
        let UrlSettings { user: url_user, password: url_password, .. } = self.url.clone();
        // The password in a URL belongs to the user in that URL.
        let is_other_user = flag.is_some() && url_user.is_some() && flag != url_user;
        let url_password = url_password.filter(|_| !is_other_user);
        let from_variable = variable(USER).filter(|_| url_password.is_none());
        let user = flag.or(url_user).or(from_variable.map(|it| it.to_string_lossy().into_owned()));
        let user = user.as_deref();
        let password = match (&self.password_file, url_password) {
            (Some(file), _) => Some(read_password(file)?),
            (None, Some(password)) => Some(password),
            (None, None) => match password_from_environment()? {
                Some(password) => Some(password),
                None => user.map(ask_for_password).transpose()?,
            },
        };
        let login = password.map(|password| Login::new(user.unwrap_or(USER_DEFAULT), password));
        Ok(self.login.get_or_init(|| login).clone())
    }

    /// Passes the TLS settings and credentials to a child process in `KVORUM_*` variables.
    pub(super) fn hand_on(&self, command: &mut Command) {
        let Options { tls, login, .. } = self.options().unwrap_or_default();
        command.env("KVORUM_TLS", if tls.is_some() { "true" } else { "false" });
        let Tls { authority, identity, server_name } = tls.unwrap_or_default();
        let (certificate, key) = identity.map(|it| (it.certificate, it.key)).unzip();
        for (name, value) in [
            ("KVORUM_TLS_CA_CERT_FILE", authority.map(OsString::from)),
            ("KVORUM_TLS_CERT_FILE", certificate.map(OsString::from)),
            ("KVORUM_TLS_KEY_FILE", key.map(OsString::from)),
            ("KVORUM_TLS_SERVER_NAME", server_name.map(OsString::from)),
            (USER, login.as_ref().map(|login| login.user().into())),
            (PASSWORD, login.as_ref().map(|login| login.password().into())),
        ] {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
    }
}

/// Returns the client options with which a node joins a cluster: its own certificate, and the
/// password from its environment or else the one that its own clients need.
pub(super) fn access_of_node(config: &Config) -> Result<Options, PasswordError> {
    let has_own = variable(PASSWORD).or_else(|| variable(CLIENT_PASSWORD_FILE)).is_some();
    let Config { tls_cert_file, tls_key_file, tls_ca_cert_file, .. } = config;
    let identity = tls_cert_file.clone().zip(tls_key_file.clone());
    let tls = identity.map(|(certificate, key)| Tls {
        authority: tls_ca_cert_file.clone(),
        identity: Some(Identity { certificate, key }),
        server_name: None,
    });
    let login = match &config.password_file {
        _ if has_own => AccessFlags::default().login()?,
        Some(file) => Some(Login::new(USER_DEFAULT, read_password(file)?)),
        None => None,
    };
    Ok(Options { tls, login, ..Options::default() })
}

fn password_from_environment() -> Result<Option<String>, PasswordError> {
    if let Some(password) = variable(PASSWORD) {
        return Ok(Some(password.to_string_lossy().trim_end_matches(LINE_ENDS).to_owned()));
    }
    let file = variable(CLIENT_PASSWORD_FILE).or_else(|| variable(PASSWORD_FILE));
    file.map(|file| read_password(Path::new(&file))).transpose()
}

fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// Treats an empty value as unset.
fn given(word: Option<&OsStr>) -> Option<&OsStr> {
    word.filter(|word| !word.is_empty())
}

/// Reads the [password](SecretFile::password) of a file, as a server does.
pub(super) fn read_password(path: &Path) -> Result<String, PasswordError> {
    let file = File::open(path).and_then(SecretFile::read);
    let file = file.map_err(|error| PasswordError::File(path.to_owned(), error))?;
    if file.has_nul() {
        return Err(PasswordError::Binary(path.to_owned()));
    }
    let bytes = file.password().ok_or_else(|| PasswordError::Empty(path.to_owned()))?;
    let password = String::from_utf8(bytes).map_err(|_| PasswordError::Binary(path.to_owned()))?;
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(PasswordError::Long(path.to_owned()));
    }
    if password.contains(LINE_ENDS) {
        let _ = writeln!(
            io::stderr(),
            "kvorum: warning: {}: {}",
            path.display(),
            SecretFile::ALL_LINES
        );
    }
    Ok(password)
}

/// Prompts for a password without echo. Uses `/dev/tty`, because standard input may be a file.
pub(super) fn ask_for_password(user: &str) -> Result<String, PasswordError> {
    let typed = rpassword::prompt_password(format!("Password for {user}: "));
    typed.map_err(|error| match error.kind() {
        io::ErrorKind::Interrupted | io::ErrorKind::UnexpectedEof => PasswordError::Prompt(error),
        _ => PasswordError::NoTerminal(user.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        access: AccessFlags,
    }

    fn tls(words: &[&str]) -> Option<Tls> {
        let words = ["kvorum"].iter().chain(words);
        Line::try_parse_from(words).unwrap_or_else(|error| panic!("{error}")).access.tls()
    }

    #[test]
    fn any_flag_of_tls_means_tls_unless_it_is_switched_off() {
        let authority = Some(PathBuf::from("ca.crt"));
        assert_eq!(tls(&[]), None);
        assert_eq!(tls(&["--tls"]), Some(Tls::default()));
        let given = Some(Tls { authority, ..Tls::default() });
        assert_eq!(tls(&["--tls-ca-cert-file", "ca.crt"]), given);
        assert_eq!(tls(&["--tls-ca-cert-file", "ca.crt", "--tls=false"]), None);
        assert_eq!(tls(&["--tls=off"]), None);
        assert_eq!(tls(&["--tls=", "--tls-ca-cert-file="]), None);
        let both = tls(&["--tls-cert-file", "both.pem"]).and_then(|tls| tls.identity).unwrap();
        assert_eq!((both.certificate, both.key), ("both.pem".into(), "both.pem".into()));
    }
}
