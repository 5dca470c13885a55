//! `kvorum certificates`.

use std::borrow::Cow;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use kvorum_formats::utf8;
use kvorum_tls::{CertificateAuthority, Certified, SigningError, Subject, days_from_now, is_host};

use crate::Error;
use crate::output::Stdout;

/// The validity of the CA, which outlasts the certificates that it signs.
const CA_DAYS: u32 = 20 * 365;

/// The loopback names included in every node certificate.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Debug, clap::Subcommand)]
pub(super) enum CertificatesCommand {
    /// Create a TLS certificate, and a CA that signs it if none exists
    ///
    /// Creates a node certificate unless only --user is given. It is valid for every --host and for
    /// localhost. Existing files are never overwritten. The CA is ca.crt and ca.key in --dir: use
    /// the same directory for further nodes and users, and do not copy ca.key to the servers.
    New(NewFlags),
}

#[derive(Debug, clap::Args)]
pub(super) struct NewFlags {
    /// Directory of the CA and the certificates
    #[arg(long, value_name = "DIR", default_value = "certificates")]
    dir: PathBuf,

    /// A host name or IP address at which clients and peers reach the node; repeatable
    #[arg(long, value_name = "NAME_OR_ADDRESS")]
    host: Vec<String>,

    /// Create a client certificate that authenticates this user; repeatable
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,

    /// Validity of the new certificates in days
    #[arg(long, value_name = "N", default_value_t = 730,
          value_parser = days)]
    days: u32,
}

fn days(text: &str) -> Result<u32, &'static str> {
    let days = text.parse().ok().filter(|days| (1..=3650).contains(days));
    days.ok_or("expected a number of days from 1 to 3650")
}

/// The reason that no certificate was created.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificatesError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("{0}: the file exists, and nothing is overwritten; move it away first")]
    Exists(PathBuf),
    #[error("{path}: cannot load this file of the CA ({source}); put back the original")]
    CertificateAuthority { path: PathBuf, source: SigningError },
    #[error("{0}: the key does not belong to ca.crt; put back the key that was made with it")]
    ForeignKey(PathBuf),
    #[error("--host '{}': give a name or an address, without a port", .0.escape_debug())]
    Host(String),
    #[error("{0} is missing; use the directory that has both ca.crt and ca.key as --dir")]
    Missing(PathBuf),
    #[error(
        "--user '{}': not a valid user name; use no space, no / and no leading dot",
        .0.escape_debug()
    )]
    User(String),
    #[error("cannot sign the certificate: {0}")]
    Signing(SigningError),
}

pub(super) fn run(command: &CertificatesCommand) -> Result<(), Error> {
    let CertificatesCommand::New(flags) = command;
    let made = make(flags).map_err(|error| Error::Command(error.into()))?;
    Stdout.write_all(made.as_bytes())
}

/// Creates the certificates and returns the text to print.
fn make(flags: &NewFlags) -> Result<String, CertificatesError> {
    let directory = &flags.dir;
    let hosts = flags.host.iter().map(String::as_str).chain(LOOPBACK);
    let mut all_hosts: Vec<String> = Vec::new();
    for host in hosts {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if !all_hosts.iter().any(|known| known == host) {
            all_hosts.push(host.to_owned());
        }
    }
    let mut subjects: Vec<(&str, Subject<'_>)> =
        flags.user.iter().map(|name| (name.as_str(), Subject::User(name))).collect();
    let node = (!flags.host.is_empty() || flags.user.is_empty()).then(|| all_hosts[0].as_str());
    if let Some(name) = node {
        subjects.insert(0, (name, Subject::Node(&all_hosts)));
    }
    if let Some(host) = all_hosts.iter().find(|host| !is_host(host)) {
        return Err(CertificatesError::Host(host.clone()));
    }
    if let Some(user) = flags.user.iter().find(|user| !is_user(user)) {
        return Err(CertificatesError::User(user.clone()));
    }
    for (name, _) in &subjects {
        for path in paths(directory, name) {
            if path.exists() || *name == "ca" {
                return Err(CertificatesError::Exists(path));
            }
        }
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .map_err(|source| CertificatesError::File { path: directory.clone(), source })?;
    let mut output = String::new();
    let authority = authority(directory, &mut output)?;
    for (name, subject) in &subjects {
        let certified = authority.certify(*subject, days_from_now(flags.days));
        let certified = certified.map_err(CertificatesError::Signing)?;
        write(directory, name, &certified)?;
        let owner = match subject {
            Subject::Node(hosts) => format!("a node at {}", hosts.join(", ")),
            Subject::User(name) => format!("the user {name}"),
        };
        let [certificate, key] = words(directory, name);
        output +=
            &format!("{certificate} and {key} are for {owner}, valid for {} days\n", flags.days);
    }
    Ok(output + &next_steps(directory, node, flags.user.first().map(String::as_str)))
}

/// Whether `name` is valid as both a user name and a file name.
fn is_user(name: &str) -> bool {
    let is_plain = |c: char| !c.is_whitespace() && !c.is_control() && c != '/';
    !name.is_empty() && !name.starts_with('.') && name.chars().all(is_plain)
}

/// Returns example commands that use the new certificates.
fn next_steps(directory: &Path, node: Option<&str>, user: Option<&str>) -> String {
    let [ca, _] = words(directory, "ca");
    let mut steps = String::new();
    if let Some(node) = node {
        let [certificate, key] = words(directory, node);
        steps += &format!(
            "\nkvorum serve --tls-cert-file {certificate} --tls-key-file {key} \
             --tls-ca-cert-file {ca}\n"
        );
    }
    let shown = user.map(|user| words(directory, user));
    let shown = |flags: [&str; 2]| match &shown {
        None => String::new(),
        Some([certificate, key]) => format!(" {} {certificate} {} {key}", flags[0], flags[1]),
    };
    let redis = shown(["--cert", "--key"]);
    let own = shown(["--tls-cert-file", "--tls-key-file"]);
    steps
        + &format!(
            "redis-cli --tls --cacert {ca}{redis}\nkvorum status --tls-ca-cert-file {ca}{own}\n"
        )
}

/// Loads the existing CA, or creates one.
fn authority(
    directory: &Path,
    output: &mut String,
) -> Result<CertificateAuthority, CertificatesError> {
    let [certificate, key] = paths(directory, "ca");
    if !certificate.exists() && !key.exists() {
        let made = CertificateAuthority::new(days_from_now(CA_DAYS));
        let (authority, own) = made.map_err(CertificatesError::Signing)?;
        write(directory, "ca", &own)?;
        let [certificate, key] = words(directory, "ca");
        *output = format!(
            "{certificate} is the CA certificate, which nodes and clients must trust\n\
             {key} is the CA key; do not copy it to the servers\n"
        );
        return Ok(authority);
    }
    if let Some(path) = [&certificate, &key].into_iter().find(|path| !path.exists()) {
        return Err(CertificatesError::Missing(path.clone()));
    }
    let read = |path: &Path| {
        fs::File::open(path)
            .and_then(|file| io::read_to_string(utf8(file)))
            .map_err(|source| CertificatesError::File { path: path.to_owned(), source })
    };
    match CertificateAuthority::from_pem(&read(&certificate)?, &read(&key)?) {
        Ok(authority) => authority.ok_or(CertificatesError::ForeignKey(key)),
        Err(source) => {
            let path =
                if source == SigningError::CouldNotParseCertificate { certificate } else { key };
            Err(CertificatesError::CertificateAuthority { path, source })
        }
    }
}

fn paths(directory: &Path, name: &str) -> [PathBuf; 2] {
    ["crt", "key"].map(|end| directory.join(format!("{name}.{end}")))
}

/// Like `paths`, quoted for a shell.
fn words(directory: &Path, name: &str) -> [String; 2] {
    paths(directory, name).map(|path| {
        let path = path.to_string_lossy();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:".contains(c);
        let path: Cow<'_, str> = match path.chars().all(is_plain) {
            true => path,
            false => format!("'{}'", path.replace('\'', r"'\''")).into(),
        };
        path.into_owned()
    })
}

/// Writes a certificate and its key for their owner only.
fn write(directory: &Path, name: &str, certified: &Certified) -> Result<(), CertificatesError> {
    let [certificate, key] = paths(directory, name);
    for (path, text) in [(key, &certified.key), (certificate, &certified.certificate)] {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.sync_all()
        })
        .map_err(|source| CertificatesError::File { path, source })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_of_the_ca_is_reported_under_its_own_name() {
        for name in ["ca.crt", "ca.key"] {
            let directory = tempfile::tempdir().unwrap();
            authority(directory.path(), &mut String::new()).unwrap();
            fs::write(directory.path().join(name), "damaged").unwrap();
            let error = authority(directory.path(), &mut String::new()).err().unwrap().to_string();
            assert!(error.contains(&format!("{name}: cannot load")), "{error}");
        }
    }
}
