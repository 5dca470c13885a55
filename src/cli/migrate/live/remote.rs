//! The URL, credentials and TLS files of the other server that a command works with.

use std::path::PathBuf;
use std::sync::Arc;

use kvorum_client::{Identity, Login};
use kvorum_tls::{ClientConfig, ClientFiles};

use crate::Error;
use crate::access::{USER_DEFAULT, read_password};
use crate::address::parse_servers;
use crate::servers::{ClientError, invalid};

#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "Connection to the other server")]
pub(crate) struct RemoteFlags {
    /// File that contains the password, which other local users can see in a URL
    #[arg(long, value_name = "FILE")]
    remote_password_file: Option<PathBuf>,
    /// User to authenticate as [default: the user in the URL, or `default`]
    #[arg(long, value_name = "NAME")]
    remote_user: Option<String>,
    /// CA certificates (PEM) that verify the server [default: the system trust store]
    #[arg(long, value_name = "FILE")]
    remote_ca_cert_file: Option<PathBuf>,
    /// Client certificate (PEM), for a server that requests one
    #[arg(long, value_name = "FILE")]
    remote_cert_file: Option<PathBuf>,
    /// Private key of the client certificate [default: read from the certificate file]
    #[arg(long, value_name = "FILE", requires = "remote_cert_file")]
    remote_key_file: Option<PathBuf>,
    /// Name to expect in the server's certificate [default: the host in the URL]
    #[arg(long, value_name = "NAME")]
    remote_server_name: Option<String>,
}

/// The other server.
pub(super) struct Remote {
    /// At least one `HOST:PORT`.
    pub(super) addresses: Vec<String>,
    pub(super) login: Option<Login>,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) tls_server_name: Option<String>,
}

impl RemoteFlags {
    /// Parses `url`, the value of `flag`, and reads the files. The URL must start with `scheme`, or
    /// with `scheme` and an `s` for TLS.
    pub(super) fn resolve(
        &self,
        flag: &str,
        url: &str,
        scheme: &str,
        port_default: u16,
    ) -> Result<Remote, Error> {
        let usage = |reason: &str| Error::Usage(invalid(flag, reason));
        let (given, rest) = url.split_once("://").unwrap_or_default();
        let has_tls = match given.to_ascii_lowercase().strip_prefix(scheme) {
            Some(suffix @ ("" | "s")) => suffix == "s",
            _ => {
                let others = if flag == "--from" {
                    ", consul[s]://, memcached[s]:// or etcd[s]://"
                } else {
                    ""
                };
                let form = format!("{scheme}[s]://[USER:PASSWORD@]HOST[:PORT]{others}");
                return Err(usage(&format!("expected {form}")));
            }
        };
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        if !["", "0"].contains(&path) {
            return Err(usage("the command applies to all databases; remove the path of the URL"));
        }
        let parse =
            |rest: &str, port| parse_servers(&format!("redis://{rest}"), port).map_err(usage);
        let mut addresses = Vec::new();
        for host in hosts.split(',') {
            addresses.extend(parse(host, Some(port_default)).or_else(|_| parse(host, None))?.0);
        }
        let settings = parse(&format!("{credentials}@"), None)?.1;
        let user = self.remote_user.clone().or(settings.user);
        let password = match &self.remote_password_file {
            Some(file) => Some(read_password(file).map_err(ClientError::from)?),
            None => settings.password,
        };
        if user.is_some() && password.is_none() {
            return Err(usage("the user has no password; use --remote-password-file"));
        }
        let user = user.as_deref().unwrap_or(USER_DEFAULT);
        let files = self.tls_files();
        if !has_tls && (files != ClientFiles::default() || self.remote_server_name.is_some()) {
            return Err(usage(&format!("the TLS flags need a URL that starts with {scheme}s://")));
        }
        let tls = has_tls.then(|| files.load()).transpose();
        Ok(Remote {
            addresses,
            login: password.map(|password| Login::new(user, password)),
            tls: tls.map_err(|error| Error::Command(error.to_string().into()))?,
            tls_server_name: self.remote_server_name.clone(),
        })
    }

    pub(super) fn tls_files(&self) -> ClientFiles {
        let identity = self.remote_cert_file.clone().map(|certificate| {
            let key = self.remote_key_file.clone().unwrap_or_else(|| certificate.clone());
            Identity { certificate, key }
        });
        ClientFiles { authority: self.remote_ca_cert_file.clone(), identity }
    }
}
