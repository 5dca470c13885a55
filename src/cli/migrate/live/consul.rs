//! `kvorum import` of a running Consul, or of the output of `consul kv export`.

use kvorum_client::Login;
use kvorum_migrate::consul::{self, Origin, Summary};
use kvorum_migrate::redis::Endpoint;
use percent_encoding::percent_decode_str;

use super::failed;
use super::remote::Remote;
use crate::Error;
use crate::migrate::{ImportFlags, omissions};
use crate::output::{Progress, Stdout, counted, warn};
use crate::servers::invalid;

/// The scheme of a URL, and its default port.
const SCHEME: &str = "consul";
const DEFAULT_PORT: u16 = 8500;

pub(crate) fn is_url(url: &str) -> bool {
    url.to_ascii_lowercase().starts_with(SCHEME)
}

pub(crate) fn import_running(flags: &ImportFlags, url: &str) -> Result<(), Error> {
    let usage = |reason| Error::Usage(invalid("--from", reason));
    let slash = url.match_indices('/').nth(2);
    let (url, path) = slash.map_or((url, ""), |(at, _)| (&url[..at], &url[at + 1..]));
    let prefix =
        percent_decode_str(path).decode_utf8().map_err(|_| usage("the prefix is not UTF-8"))?;
    let Remote { addresses, login, tls, tls_server_name } =
        flags.remote.resolve("--from", url, SCHEME, DEFAULT_PORT)?;
    let [address] = addresses.try_into().map_err(|_| usage("name only one of Consul's agents"))?;
    let login = login.or_else(|| Some(Login::new("", std::env::var("CONSUL_HTTP_TOKEN").ok()?)));
    import(flags, Origin::Running(&Endpoint { address, login, tls, tls_server_name }, &prefix))
}

pub(crate) fn import(flags: &ImportFlags, origin: Origin<'_>) -> Result<(), Error> {
    let options = flags.port_options("Consul", flags.consul_database)?;
    let omitted = match origin {
        Origin::Running(_, "") => {
            "ACLs, prepared queries, intentions and configuration entries are not copied"
        }
        Origin::Running(..) => "the catalog is not copied, because the URL has a prefix",
        Origin::Export(_) => "a file of `consul kv export` has no catalog and no sessions",
    };
    let (client, mut progress) = (flags.client.client()?, Progress::new("import", "keys"));
    let mut report = |at, of| progress.at(at, of);
    let summary =
        consul::copy(origin, &client, options, &|it| warn(it), &mut report).map_err(failed)?;
    progress.end();
    warn(format_args!("note: {omitted}"));
    warn_about_differences(&summary);
    let mut line = flags.describe(summary.counts);
    if summary.unsupported > 0 {
        line += &format!("; skipped {} unsupported", summary.unsupported);
    }
    if summary.nodes + summary.services + summary.kept_services > 0 {
        let nodes = counted(summary.nodes, "node", "nodes");
        let services = counted(summary.services, "service instance", "service instances");
        line += &format!("\n{} {nodes} and {services}", flags.verb());
    }
    if summary.kept_services > 0 {
        line += &format!("; kept {} existing", summary.kept_services);
    }
    writeln!(Stdout, "{line}")?;
    check_omissions(flags, &summary)
}

fn check_omissions(flags: &ImportFlags, summary: &Summary) -> Result<(), Error> {
    let kinds = [
        (summary.sessions, "sessions are not copied"),
        (summary.held, "held locks become free, so stop their holders before the cutover"),
        (summary.ephemeral, "keys held by a session with Behavior=delete are not copied"),
        (summary.failed_nodes, "failed nodes are not copied"),
        (summary.node_checks, "checks of whole nodes are not copied"),
        (summary.proxies, "Connect proxies and gateways are not copied"),
        (summary.unsupported, "some keys cannot be imported"),
    ];
    let omitted = kinds.into_iter().filter(|(count, _)| *count > 0);
    let omitted = Vec::from_iter(omitted.map(|(count, what)| format!("{what} ({count})")));
    if !omitted.is_empty() {
        omissions::unsupported(flags.skip_unsupported, omitted.join("; "))?;
    }
    let remedy = "delete the imported keys and import again";
    omissions::writes(flags.allow_partial || flags.dry_run, summary.has_changed, remedy)
}

fn warn_about_differences(summary: &Summary) {
    let checks = "checks keep their last status until their applications register them again";
    for (count, difference) in [
        (summary.checks, checks),
        (summary.renamed_nodes, "nodes lose their name if their address is already in the catalog"),
        (summary.counts.kept_keys, "existing keys may be outdated; --replace overwrites them"),
        (summary.kept_services, "existing instances are neither updated nor removed"),
    ] {
        if count > 0 {
            warn(format_args!("note: {difference} ({count})"));
        }
    }
}
