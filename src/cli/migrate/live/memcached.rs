//! `kvorum import --from memcached://`.

use kvorum_migrate::memcached::{self, Summary};
use kvorum_migrate::redis::Endpoint;

use super::failed;
use super::remote::Remote;
use crate::Error;
use crate::migrate::{ImportFlags, omissions};
use crate::output::{Progress, Stdout, warn};
use crate::servers::invalid;

/// The scheme of a URL, and its default port.
const SCHEME: &str = "memcached";
const DEFAULT_PORT: u16 = 11211;

/// Returns whether a URL is meant for memcached, even if its scheme is PHP's `memcache`.
pub(crate) fn is_url(url: &str) -> bool {
    url.to_ascii_lowercase().starts_with("memcache")
}

pub(super) fn import(flags: &ImportFlags, url: &str) -> Result<(), Error> {
    let options = flags.port_options("memcached", flags.memcached_database)?;
    let Remote { addresses, login, tls, tls_server_name } =
        flags.remote.resolve("--from", url, SCHEME, DEFAULT_PORT)?;
    let [address] = addresses.try_into().map_err(|_| {
        Error::Usage(invalid("--from", "import the servers of a pool one after another"))
    })?;
    let source = Endpoint { address, login, tls, tls_server_name };
    let (client, mut progress) = (flags.client.client()?, Progress::new("import", "keys"));
    let mut report = |at, of| progress.at(at, Some(of));
    let Summary { counts, gone, stale, unsupported, has_changed } =
        memcached::copy(&source, &client, options, &|it| warn(it), &mut report).map_err(failed)?;
    progress.end();
    let mut line = flags.describe(counts);
    for (count, kind) in
        [(gone, "expired or removed"), (stale, "stale"), (unsupported, "unsupported")]
    {
        if count > 0 {
            line += &format!("; skipped {count} {kind}");
        }
    }
    writeln!(Stdout, "{line}")?;
    flags.check_unsupported(unsupported)?;
    let remedy = "and import again, with --replace for the first server of the pool";
    omissions::writes(flags.allow_partial || flags.dry_run, has_changed, remedy)
}
