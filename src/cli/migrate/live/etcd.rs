//! `kvorum import` of a running etcd or of its snapshot file.

use std::fs::File;
use std::path::Path;

use kvorum_client::Login;
use kvorum_machine::polling::{ask_all, pause};
use kvorum_machine::replies::pairs;
use kvorum_migrate::etcd::{self, Endpoints, Options, Running, SnapshotFile, Source, Summary};
use kvorum_protocol::shards::ROOT;
use kvorum_tls::ClientFiles;

use super::failed;
use super::remote::Remote;
use crate::Error;
use crate::migrate::{ImportFlags, omissions};
use crate::output::{Progress, Stdout, counted, warn};
use crate::servers::{ClientError, ClientFlags, invalid};

/// The scheme of a URL, and its default port.
pub(super) const SCHEME: &str = "etcd";
const DEFAULT_PORT: u16 = 2379;

/// The flags of `kvorum import` for etcd.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Importing from etcd")]
pub(crate) struct EtcdFlags {
    /// Comma-separated etcd ports of kvorum, as HOST:PORT [default: those that --servers report]
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = address)]
    #[arg(conflicts_with = "finish")]
    pub(crate) etcd_servers: Vec<String>,
}

fn address(word: &str) -> Result<String, &'static str> {
    let parts = word.rsplit_once(':');
    let is_valid =
        parts.is_some_and(|(host, port)| !host.contains('/') && port.parse::<u16>().is_ok());
    is_valid.then(|| word.to_owned()).ok_or("expected HOST:PORT")
}

pub(super) fn import_running(flags: &ImportFlags, url: &str) -> Result<(), Error> {
    check_flags(flags)?;
    let (source, target) = (source(flags, url)?, target(flags)?);
    import(flags, &mut Running::open(source).map_err(failed)?, target)
}

pub(crate) fn import_file(flags: &ImportFlags, path: &Path, file: File) -> Result<(), Error> {
    check_flags(flags)?;
    let mut source = SnapshotFile::open(path, file, &mut warning).map_err(failed)?;
    if source.has_invalid_meta_page() {
        let what = "one of the file's two meta pages is invalid, so the last writes may be missing";
        omissions::partial(flags.allow_partial, what)?;
    }
    import(flags, &mut source, target(flags)?)
}

fn check_flags(flags: &ImportFlags) -> Result<(), Error> {
    if flags.keep_existing {
        let reason = "an import from etcd needs an empty etcd keyspace; omit the flag";
        return Err(Error::Usage(invalid("--keep-existing", reason)));
    }
    let unsupported = [
        ("--follow", flags.redis.follow),
        ("--scan", flags.redis.scan),
        ("--replace", flags.replace),
        ("--skip-unsupported", flags.skip_unsupported),
        ("--allow-truncated", flags.allow_truncated),
    ];
    if let Some((flag, _)) = unsupported.into_iter().find(|&(_, is_set)| is_set) {
        return Err(Error::Usage(invalid(flag, "it does not apply to an import from etcd")));
    }
    Ok(())
}

fn warning(line: &str) {
    warn(format_args!("warning: {line}"));
}

fn import(flags: &ImportFlags, source: &mut dyn Source, target: Endpoints) -> Result<(), Error> {
    let mut progress = Progress::new("import", "keys");
    let report = |at, of| progress.at(at, Some(of));
    let summary = etcd::import(source, target, flags.dry_run, report, &mut warning);
    let Summary { revision, final_revision, keys, bytes, leases } = summary.map_err(failed)?;
    progress.end();
    let verb = flags.verb();
    let (keys, leases) = (counted(keys, "key", "keys"), counted(leases, "lease", "leases"));
    writeln!(Stdout, "{verb} {keys} ({bytes} bytes) and {leases} at revision {revision}")?;
    if final_revision == revision {
        return Ok(());
    }
    let what = format_args!(
        "etcd advanced from revision {revision} to {final_revision} during the copy, and those \
         changes are missing; for a complete copy, stop its clients first"
    );
    omissions::partial(flags.allow_partial || flags.dry_run, what)
}

fn source(flags: &ImportFlags, url: &str) -> Result<Endpoints, Error> {
    let Remote { addresses, login, tls, tls_server_name: server_name } =
        flags.remote.resolve("--from", url, SCHEME, DEFAULT_PORT)?;
    let tls = tls.map(|_| flags.remote.tls_files());
    // A page of a large etcd can take seconds, so the timeout is not that of kvorum's requests.
    Ok(endpoints(addresses, Options { tls, server_name, ..Options::default() }, login))
}

/// The etcd port has the users and the TLS settings of the client port.
fn target(flags: &ImportFlags) -> Result<Endpoints, Error> {
    let addresses = match &flags.etcd.etcd_servers[..] {
        [] => reported_ports(&flags.client)?,
        given => given.to_vec(),
    };
    let kvorum_client::Options { tls, login, timeout, .. } = flags.client.options()?;
    let server_name = tls.as_ref().and_then(|tls| tls.server_name.clone());
    let tls = tls.map(|tls| ClientFiles { authority: tls.authority, identity: tls.identity });
    Ok(endpoints(addresses, Options { tls, server_name, timeout }, login))
}

/// Returns the etcd ports in the STATUS lines of the servers, or of the root if the store has
/// several groups.
fn reported_ports(flags: &ClientFlags) -> Result<Vec<String>, Error> {
    let mut ports = Vec::new();
    let mut cause = "no server in --servers has an etcd port; start them with --etcd-listen".into();
    let client = flags.client()?;
    let map = client.shard_map().map_err(ClientError::Call)?.filter(|map| map.groups.len() > 1);
    let statuses = match map.as_ref().and_then(|map| map.group(ROOT)) {
        Some(root) => {
            let servers = root.members.iter().map(|member| member.client.clone());
            ask_all(servers.collect(), |server| client.status(server))
        }
        None => flags.statuses(&client),
    };
    for (server, status) in statuses {
        match status {
            Ok(line) => ports.extend(
                pairs(&line).into_iter().filter(|it| it.0 == "etcd").map(|it| it.1.to_owned()),
            ),
            Err(error) => {
                cause =
                    format!("cannot find the etcd port of {server}: {error}; use --etcd-servers");
            }
        }
    }
    if ports.is_empty() { Err(Error::Command(cause.into())) } else { Ok(ports) }
}

fn endpoints(addresses: Vec<String>, options: Options, login: Option<Login>) -> Endpoints {
    let credentials = login.map(|login| (login.user().to_owned(), login.password().to_owned()));
    Endpoints::new(addresses, options, credentials, pause)
}
