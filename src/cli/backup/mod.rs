//! `kvorum backup`, and the download of a snapshot from a running node.

pub(super) mod groups;
mod object;
pub(super) mod partial;
pub(super) mod stream;

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kvorum_client::{Connection, Reply, RequestId};
use kvorum_machine::polling::pause;
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::cluster_version::announcement;
use kvorum_protocol::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use kvorum_protocol::shards::Map;
use kvorum_protocol::{ErrorCode, LogIndex, Quorum, Read, Request, SnapshotRead};
use kvorum_storage::disk::advice;
use kvorum_storage::snapshot::Verified;

use crate::Error;
use crate::backup::partial::{PartialFile, refuse_existing};
use crate::downloads::{STANDARD, address_of};
use crate::output::{JsonFlag, Progress, note};
use crate::server_error::ServerError;
use crate::servers::{ClientError, ClientFlags};
use crate::snapshot_file::{print_summary, summaries, verify_file};
use crate::status::{RESTORE_ADVICE, has_lost_quorum};

/// The timeout for taking a snapshot. It is long because a node gives priority to its clients.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The number of parts in flight, enough to keep the network busy.
const PARTS_IN_FLIGHT: usize = 4;

/// The maximum number of download attempts.
const ATTEMPTS_MAX: u32 = 5;

#[derive(Debug, clap::Args)]
pub(super) struct BackupFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: ClientFlags,
    /// The backup file or s3://BUCKET/KEY, which must not exist; - for standard output
    file: PathBuf,
}

/// The reason that a backup failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackupError {
    #[error("{0}: the file already exists; choose another name")]
    Exists(PathBuf),
    #[error("{0}: another process is writing this file; wait for it, or choose another name")]
    InUse(PathBuf),
    #[error("{0}: this suffix marks unfinished files, which are reused; choose another name")]
    Reserved(PathBuf),
    #[error("cannot {action} {path}: {source}; {}", advice(.source))]
    File {
        /// The failed operation, such as `"write"`.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{0}")]
    Bucket(#[from] kvorum_bucket::Error),
    #[error("cannot write the backup to standard output: {0}; the output is incomplete")]
    Output(io::Error),
    #[error("{0}")]
    Client(ClientError),
    /// The user lacks a permission: the server's message and the remedy.
    #[error("DENIED {0}")]
    Denied(String),
    /// No server provided a snapshot. Holds each server's error.
    #[error("cannot read the data from any server: {}", .0.join("; "))]
    Servers(Vec<String>),
    /// Like `Servers`, in a cluster with too few running voters.
    #[error("the cluster has no quorum: {}; {RESTORE_ADVICE}", .0.join("; "))]
    NoQuorum(Vec<String>),
    /// Like `Servers`, for the members of one group.
    #[error("cannot read the data of group {number}: {}", .errors.join("; "))]
    Group {
        number: u32,
        /// Each member's error.
        errors: Vec<String>,
    },
    #[error(
        "slots moved while the groups were read, so the copy is incomplete; retry when kvorum \
         shard list shows no moves and no errors, or as a user who may run SHARD STEP"
    )]
    Moving,
    #[error(
        "{server}: a newer snapshot replaced the one being downloaded {ATTEMPTS_MAX} times, so \
         there is no backup; retry with fewer writes or a faster link, enlarge its disk, or use \
         another server"
    )]
    Replaced { server: String },
    #[error("{server}: {what}; the copy is incomplete; retry, or use another server")]
    Lost { server: String, what: ServerError },
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Error {
        match error {
            BackupError::Client(error @ ClientError::Password(_)) => Error::Client(error),
            error => Error::Command(error.into()),
        }
    }
}

pub(super) fn run(flags: &BackupFlags) -> Result<(), Error> {
    if let Some(address) = address_of(&flags.file)? {
        let send = |upload: &mut _| stream::send(&flags.client, &mut stream::Sink::Upload(upload));
        return print_summary(&stream::upload(&flags.file, &address, send)?, &flags.json);
    }
    if flags.file.as_os_str() == STANDARD {
        for (text, object) in summaries(&stream::print(&flags.client)?) {
            note(if flags.json.is_set { object.to_string() } else { text });
        }
        return Ok(());
    }
    refuse_existing(&flags.file)?;
    let mut file = PartialFile::create(&flags.file)?;
    let snapshots = fetch(&flags.client, &mut file, "backup")?;
    file.publish()?;
    print_summary(&snapshots, &flags.json)
}

/// Downloads and verifies a backup, after checking that the servers belong to one store.
pub(super) fn fetch(
    flags: &ClientFlags,
    file: &mut PartialFile,
    what: &'static str,
) -> Result<Vec<Verified>, Error> {
    if let Some(source) = Source::of_only_group(flags)? {
        // The client knows the other members even if its only server is removed.
        let client = flags.client().ok().inspect(|client| _ = client.members());
        let reopen = || {
            let line = client.as_ref().and_then(|client| client.members().ok());
            let members =
                line.iter().flat_map(|it| it.members.members()).map(|it| it.client.clone());
            let servers = Vec::from_iter(flags.servers().into_iter().chain(members));
            first_of_servers(flags, &servers, |it| Source::new(it, flags))
        };
        match source.append_to(file, what, reopen) {
            Err(BackupError::Lost { what: cause, .. }) if cause.is_split() => {
                return groups::fetch(flags, file, what);
            }
            appended => appended?,
        };
        let snapshots = verify_file(file.partial_path())?;
        // The store may have been split since the map was read.
        if !snapshots.iter().filter_map(|it| it.map.as_ref()).any(Map::is_split) {
            return Ok(snapshots);
        }
    }
    groups::fetch(flags, file, what)
}

/// Like [`first_of_servers`], for those in `--servers`.
pub(super) fn first_of_flags<T>(
    flags: &ClientFlags,
    begin: impl Fn(Connection) -> Result<T, ServerError>,
) -> Result<T, BackupError> {
    first_of_servers(flags, &flags.servers(), begin).map_err(|error| match error {
        BackupError::Servers(errors) if has_lost_quorum(flags) => BackupError::NoQuorum(errors),
        error => error,
    })
}

/// Returns the first success of `begin`, which gets a connection to each server in turn. That
/// server has applied every write that was acknowledged before this call. Temporary errors, such as
/// those of an election, are retried until the timeout.
fn first_of_servers<T>(
    flags: &ClientFlags,
    servers: &[String],
    begin: impl Fn(Connection) -> Result<T, ServerError>,
) -> Result<T, BackupError> {
    use ErrorCode::{Busy, Denied, LeaderChanged, NoLeader, QuorumTimeout};
    let deadline = flags.deadline_after_login().map_err(BackupError::Client)?;
    loop {
        let mut failures = Vec::new();
        for server in servers {
            match connect_caught_up(server, flags).and_then(&begin) {
                Ok(begun) => return Ok(begun),
                Err(error) => failures.push(error.at(server)),
            }
        }
        let find = |code| failures.iter().find(|it| it.code == Some(code));
        if let Some(denial) = find(Denied) {
            return Err(BackupError::Denied(denial.message.clone()));
        }
        // A suspended group uses one of these codes, but usually needs the operator.
        let mut temporary =
            [NoLeader, LeaderChanged, QuorumTimeout, Busy].into_iter().filter_map(find);
        let may_succeed =
            temporary.any(|it| !it.is_suspended()) || failures.iter().any(ServerError::is_split);
        if Instant::now() >= deadline || !may_succeed {
            return Err(BackupError::Servers(failures.iter().map(ToString::to_string).collect()));
        }
        pause();
    }
}

fn connect_caught_up(server: &str, flags: &ClientFlags) -> Result<Connection, ServerError> {
    let mut connection = flags.open(server)?;
    // The announcement is a linearizable read that needs no permission. It also moves the log time
    // past every key that has expired.
    let mut scratch = Vec::new();
    let read = Read::Transaction(announcement(&mut scratch));
    let head = RequestHead { level: Some(Quorum::Majority), ..RequestHead::default() };
    let reply = connection.call(head, &Request::Read(read), flags.deadline())?;
    refusal(reply, |reply| matches!(reply, Reply::Value { .. }).then_some(()))?;
    Ok(connection)
}

/// A running node with a fresh snapshot.
struct Source {
    connection: Connection,
    index: LogIndex,
    /// The timeout for reading a part.
    timeout: Duration,
}

impl Source {
    /// Takes a snapshot.
    fn new(mut connection: Connection, flags: &ClientFlags) -> Result<Source, ServerError> {
        let index = take_snapshot(&mut connection)?;
        Ok(Source { connection, index, timeout: Duration::from_millis(flags.timeout_ms) })
    }

    /// Takes a snapshot at one of the servers, unless their store has several groups.
    fn of_only_group(flags: &ClientFlags) -> Result<Option<Source>, BackupError> {
        flags.servers_of_group().map_err(BackupError::Client)?;
        first_of_flags(flags, |mut connection| {
            let is_whole = groups::map_of_groups(&mut connection, flags)?.is_none();
            is_whole.then(|| Source::new(connection, flags)).transpose()
        })
    }

    /// Returns the length of the snapshot.
    fn bytes(&mut self) -> Result<u64, BackupError> {
        // A read at the offset 0 would count as the start of a transfer.
        let read = SnapshotRead { index: self.index, offset: 1, bytes_max: 1 };
        let (server, deadline) =
            (self.connection.address().to_owned(), Instant::now() + self.timeout);
        let reply =
            self.connection.call(RequestHead::default(), &Request::SnapshotRead(read), deadline);
        match reply.map_err(ServerError::from).and_then(|reply| part(reply, self.index)) {
            Ok(Some((total, _))) => Ok(total),
            Ok(None) => Err(BackupError::Replaced { server }),
            Err(what) => Err(BackupError::Lost { server, what }),
        }
    }

    /// Appends the snapshot to a file, and returns its length. If a newer snapshot replaces it or
    /// its member stops, restarts with the one that `reopen` takes.
    fn append_to(
        mut self,
        file: &mut PartialFile,
        what: &'static str,
        reopen: impl Fn() -> Result<Source, BackupError>,
    ) -> Result<u64, BackupError> {
        let (start, mut attempts) = (file.position()?, 0);
        loop {
            attempts += 1;
            match self.fetch(what, |bytes| file.write(bytes)) {
                Err(BackupError::Replaced { server }) if attempts < ATTEMPTS_MAX => {
                    note(format_args!(
                        "{what}: {server}: a newer snapshot replaced this one; restarting"
                    ));
                    file.truncate(start)?;
                    self = reopen()?;
                }
                Err(BackupError::Lost { server, what: cause })
                    if attempts < ATTEMPTS_MAX && !cause.is_split() =>
                {
                    let Ok(next) = reopen() else {
                        return Err(BackupError::Lost { server, what: cause });
                    };
                    let address = next.connection.address();
                    note(format_args!("{what}: {server}: {cause}; continuing at {address}"));
                    file.truncate(start)?;
                    self = next;
                }
                fetched => return Ok(fetched.and_then(|()| file.position())? - start),
            }
        }
    }

    /// Passes all bytes to `write`, in order.
    fn fetch(
        mut self,
        what: &'static str,
        mut write: impl FnMut(&[u8]) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let server = self.connection.address().to_owned();
        let lost = |what| BackupError::Lost { server: server.clone(), what };
        let (mut total_bytes, mut written) = (None, 0);
        let mut progress = Progress::new(what, "MiB");
        let mut in_flight: VecDeque<RequestId> = VecDeque::new();
        let mut asked = 0;
        loop {
            let is_more = |asked| total_bytes.is_none_or(|total| asked < total);
            while in_flight.len() < PARTS_IN_FLIGHT && is_more(asked) {
                in_flight.push_back(self.ask(asked).map_err(lost)?);
                asked += SNAPSHOT_CHUNK_BYTES_MAX as u64;
                // Wait for the first reply, which gives the total size.
                if total_bytes.is_none() {
                    break;
                }
            }
            let Some(id) = in_flight.pop_front() else { break };
            let deadline = Instant::now() + self.timeout;
            let reply = self.connection.receive_for(id, deadline);
            let reply = reply.map_err(|error| lost(error.into()))?;
            let Some((total, bytes)) = part(reply, self.index).map_err(lost)? else {
                return Err(BackupError::Replaced { server });
            };
            let expected = (total - written.min(total)).min(SNAPSHOT_CHUNK_BYTES_MAX as u64);
            if total_bytes.is_some_and(|before| before != total) || bytes.len() as u64 != expected {
                return Err(lost(ServerError::other("the snapshot parts have inconsistent sizes")));
            }
            total_bytes = Some(total);
            write(&bytes)?;
            written += bytes.len() as u64;
            progress.at(written >> 20, Some(total >> 20));
        }
        progress.end();
        Ok(())
    }

    fn ask(&mut self, offset: u64) -> Result<RequestId, ServerError> {
        let bytes_max = u32::try_from(SNAPSHOT_CHUNK_BYTES_MAX).expect("a part is small");
        let read = SnapshotRead { index: self.index, offset, bytes_max };
        let deadline = Instant::now() + self.timeout;
        Ok(self.connection.send(RequestHead::default(), &Request::SnapshotRead(read), deadline)?)
    }
}

/// Makes a node take a snapshot, and returns its index.
pub(super) fn take_snapshot(connection: &mut Connection) -> Result<LogIndex, ServerError> {
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    let reply = connection.call(RequestHead::default(), &Request::Snapshot, deadline)?;
    let index = |reply: &Reply| match reply {
        Reply::Number(index) => Some(LogIndex(*index)),
        _ => None,
    };
    refusal(reply, index)
}

/// Returns the file's total length and one part; `None` if the server no longer has the snapshot.
fn part(reply: Reply, expected: LogIndex) -> Result<Option<(u64, Vec<u8>)>, ServerError> {
    match reply {
        Reply::SnapshotPart { index, total_bytes, bytes } if index == expected => {
            Ok(Some((total_bytes, bytes)))
        }
        Reply::NotFound => Ok(None),
        other => refusal(other, |_| None),
    }
}

/// Extracts the expected value from a reply, or describes the error.
pub(super) fn refusal<T>(
    reply: Reply,
    wanted: impl Fn(&Reply) -> Option<T>,
) -> Result<T, ServerError> {
    match wanted(&reply) {
        Some(found) => Ok(found),
        None => Err(match reply {
            Reply::Error { code, message } => ServerError::refused(code, message),
            other => ServerError::other(format_args!("unexpected reply: {other:?}")),
        }),
    }
}
