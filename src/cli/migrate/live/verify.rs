//! `kvorum verify`: compares the data with that of a Redis.

use kvorum_migrate::redis::{self, Summary};

use super::failed;
use super::redis::endpoint;
use super::remote::RemoteFlags;
use crate::Error;
use crate::output::{Progress, Stdout, counted, warn};
use crate::servers::ClientFlags;

/// Compare all keys with those of a running Redis
///
/// Compares the keys of all databases in both directions: types, values, the TTLs of keys and hash
/// fields (within one second), consumer groups, and functions. Prints one line for each difference,
/// and exits with code 1 if there is one. It changes no data, and can run while `kvorum
/// import --follow` does.
#[derive(Debug, clap::Args)]
pub(crate) struct VerifyFlags {
    /// The Redis, or any node of a Redis Cluster: redis[s]://[USER:PASSWORD@]HOST[:PORT]
    #[arg(long, value_name = "URL")]
    against: String,
    #[command(flatten)]
    client: ClientFlags,
    #[command(flatten)]
    remote: RemoteFlags,
}

pub(crate) fn run(flags: &VerifyFlags) -> Result<(), Error> {
    let source = endpoint(&flags.remote, "--against", &flags.against)?;
    let mut progress = Progress::new("verify", "keys");
    let (client, notify) = (flags.client.client()?, |line: &str| warn(line));
    let summary = redis::verify(&source, &client, &notify, &mut reporter(&mut progress));
    let summary = summary.map_err(failed)?;
    progress.end();
    let written = print(summary);
    if summary.differences > 0 { Err(Error::Exited(1)) } else { written }
}

/// Returns a function that prints the progress and the differences of a comparison.
pub(super) fn reporter(progress: &mut Progress) -> impl FnMut(&Summary, Option<&str>) {
    |summary, difference| {
        progress.at(summary.keys, None);
        // The summary reports an output that fails.
        let _ = difference.map(|line| writeln!(Stdout, "{line}"));
    }
}

pub(super) fn print(
    Summary { keys, differences, unsettled, lacks_functions, index_refusal }: Summary,
) -> Result<(), Error> {
    if let Some(refusal) = index_refusal {
        warn(format_args!("{refusal}, so they were not compared"));
    }
    if lacks_functions {
        warn("Redis refused FUNCTION LIST, so the functions were not compared");
    }
    let found = match differences {
        0 => "no differences".to_owned(),
        _ => counted(differences, "difference", "differences"),
    };
    let mut line = format!("compared {}: {found}", counted(keys, "key", "keys"));
    if unsettled > 0 {
        let keys = counted(unsettled, "key", "keys");
        line += &format!("; {keys} changed too often to be compared");
    }
    writeln!(Stdout, "{line}")
}
