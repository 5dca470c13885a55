//! `kvorum import --from memcached://`.

use std::io::{self, Write as _};

use kvorum_migrate::memcached::{self, Options, Summary};
use kvorum_migrate::redis::Endpoint;

use super::failed;
use super::remote::Remote;
use crate::Error;
use crate::migrate::ImportFlags;
use crate::output::{Progress, counted, warn};
use crate::servers::invalid;

/// The scheme of a URL, and its default port.
const SCHEME: (&str, u16) = ("memcached", 11211);

/// Returns whether a URL is meant for memcached, even if its scheme is PHP's `memcache`.
pub(crate) fn is_url(url: &str) -> bool {
    url.to_ascii_lowercase().starts_with("memcache")
}

pub(super) fn import(flags: &ImportFlags, url: &str) -> Result<(), Error> {
    let inapplicable = [
        ("--follow", flags.redis.follow),
        ("--switch", flags.redis.switch),
        ("--scan", flags.redis.scan),
        ("--etcd-servers", !flags.etcd.etcd_servers.is_empty()),
    ];
    if let Some((flag, _)) = inapplicable.into_iter().find(|&(_, is_set)| is_set) {
        return Err(Error::Usage(invalid(flag, "it does not apply to an import from memcached")));
    }
    let Remote { addresses, login, tls, tls_server_name } =
        flags.remote.resolve("--from", url, SCHEME)?;
    let [address] = addresses.try_into().map_err(|_| {
        Error::Usage(invalid("--from", "import the servers of a pool one after another"))
    })?;
    let options = Options {
        database: flags.memcached_database,
        is_dry_run: flags.dry_run,
        replaces: flags.replace,
        ignores_memory_max: flags.ignore_memory_max,
    };
    let source = Endpoint { address, login, tls, tls_server_name };
    let (client, mut progress) = (flags.client.client()?, Progress::new("import", "keys"));
    let mut report = |at, of| progress.at(at, Some(of));
    let Summary { counts, gone, stale, unsupported } =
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
    writeln!(io::stdout(), "{line}")?;
    if unsupported > 0 && !flags.skip_unsupported {
        let keys = counted(unsupported, "key", "keys");
        let reason = format!("{keys} cannot be imported; use --skip-unsupported to accept that");
        return Err(Error::Command(reason.into()));
    }
    Ok(())
}
