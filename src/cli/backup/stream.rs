//! Writes a backup to a pipe or a bucket, and verifies it on the way. No disk holds a copy.
//!
//! Neither can take bytes back. So each group's snapshot follows a table of its own, and a failure
//! restarts the whole upload, or ends the command.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::thread;

use kvorum_bucket::{Address, ErrorKind, Upload};
use kvorum_protocol::shards::Map;
use kvorum_storage::disk::SingleFile;
use kvorum_storage::snapshot::{
    SnapshotError, Verified, check_ownership, encode_table, verify_backup,
};

use super::{ATTEMPTS_MAX, BackupError, Source, groups, object};
use crate::Error;
use crate::output::note;
use crate::servers::ClientFlags;

/// The receiver of a backup.
pub(super) enum Sink<'a> {
    Output,
    Upload(&'a mut Upload),
}

/// The reason that an attempt has failed.
enum Failure {
    /// Another attempt may succeed.
    Temporary(BackupError),
    Lasting(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Command(error) => match error.downcast::<BackupError>() {
                Ok(error) if error.is_temporary() => Failure::Temporary(*error),
                Ok(error) => Failure::Lasting(Error::Command(error)),
                Err(error) => Failure::Lasting(Error::Command(error)),
            },
            Error::Snapshot(SnapshotError::Ownership { .. }) => {
                Failure::Temporary(BackupError::Moving)
            }
            error => Failure::Lasting(error),
        }
    }
}

impl BackupError {
    fn is_temporary(&self) -> bool {
        match self {
            BackupError::Moving | BackupError::Replaced { .. } | BackupError::Lost { .. } => true,
            BackupError::Bucket(error) => error.kind == ErrorKind::Conflict,
            _ => false,
        }
    }
}

/// Writes a backup to standard output.
pub(super) fn print(flags: &ClientFlags) -> Result<Vec<Verified>, Error> {
    if io::stdout().is_terminal() {
        let message = "standard output is a terminal; redirect it, or give a file name";
        return Err(Error::Refused(message.to_owned()));
    }
    let snapshots = match send(flags, &mut Sink::Output).map_err(Failure::from) {
        Ok(snapshots) => snapshots,
        Err(Failure::Temporary(BackupError::Replaced { server })) => {
            let message = format!(
                "{server}: a newer snapshot replaced the one being downloaded, so the output is \
                 incomplete; retry, or use another server"
            );
            return Err(Error::Command(message.into()));
        }
        Err(Failure::Temporary(error)) => return Err(error.into()),
        Err(Failure::Lasting(error)) => return Err(error),
    };
    io::stdout().flush().map_err(BackupError::Output)?;
    Ok(snapshots)
}

/// Creates the object that the argument `path` names. It appears only after `write` has succeeded.
pub(crate) fn upload<T>(
    path: &Path,
    address: &Address,
    write: impl Fn(&mut Upload) -> Result<T, Error>,
) -> Result<T, Error> {
    let (bucket, mut attempts) = (object::open_for_new(path, address)?, 1..ATTEMPTS_MAX);
    let attempt = || -> Result<T, Error> {
        let mut upload = bucket.upload(address).map_err(BackupError::Bucket)?.with_marker();
        let written = write(&mut upload)?;
        upload.finish().map_err(BackupError::Bucket)?;
        Ok(written)
    };
    loop {
        match attempt().map_err(Failure::from) {
            Ok(written) => return Ok(written),
            Err(Failure::Temporary(_)) if attempts.next().is_some() => {
                note(format_args!("{address}: the transfer was interrupted; restarting"));
            }
            Err(Failure::Temporary(error)) => return Err(error.into()),
            Err(Failure::Lasting(error)) => return Err(error),
        }
    }
}

/// Downloads and verifies a backup.
pub(super) fn send(flags: &ClientFlags, sink: &mut Sink) -> Result<Vec<Verified>, Error> {
    if let Some(mut source) = Source::of_only_group(flags)? {
        let bytes = source.bytes()?;
        sink.expect(bytes);
        let verified = sink.copy(source, bytes)?;
        // The store may have been split since the map was read.
        let is_split = verified.map.as_ref().is_some_and(Map::is_split);
        return if is_split { Err(BackupError::Moving.into()) } else { Ok(vec![verified]) };
    }
    let ((_held, map), client, mut snapshots) = (groups::hold(flags)?, flags.client()?, Vec::new());
    let mut sources = groups::open_all(flags, &client, &map)?;
    // The first part fixes the size of all. A source that fails here is replaced below.
    let largest = sources.iter_mut().filter_map(|it| it.bytes().ok()).max().unwrap_or(0);
    sink.expect(largest.saturating_mul(sources.len() as u64));
    for (group, mut source) in map.groups.iter().zip(sources) {
        // The snapshot may have been replaced while those before it were copied.
        let bytes = source.bytes().or_else(|_| {
            source = groups::open(flags, &client, map.store, group)?;
            source.bytes()
        })?;
        sink.write(&encode_table(&[(group.number, bytes)]))?;
        let mut verified = sink.copy(source, bytes)?;
        verified.section.group = Some(group.number);
        snapshots.push(verified);
    }
    check_ownership(Path::new(LABEL), &snapshots)?;
    Ok(snapshots)
}

/// The name of the stream in the errors of its verification.
const LABEL: &str = "the backup";

impl Sink<'_> {
    fn expect(&mut self, bytes: u64) {
        if let Sink::Upload(upload) = self {
            upload.expect(bytes);
        }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        match self {
            Sink::Output => io::stdout().write_all(bytes).map_err(BackupError::Output),
            Sink::Upload(upload) => Ok(upload.write(bytes, &mut || {})?),
        }
    }

    /// Copies a snapshot of this length, while another thread verifies it.
    fn copy(&mut self, source: Source, bytes: u64) -> Result<Verified, Error> {
        let (reader, mut writer) = io::pipe().map_err(Error::system("create a pipe"))?;
        let verifier = thread::Builder::new().name("kvorum-verify".into());
        let verify =
            move || verify_backup(&SingleFile::of_stream(LABEL.into(), bytes, reader), LABEL);
        let verifier = verifier.spawn(verify).map_err(Error::system("start a thread"))?;
        let fetched = source.fetch("backup", |part| {
            // The verifier closes the pipe when it finds damage, and reports that below.
            let _ = writer.write_all(part);
            self.write(part)
        });
        drop(writer);
        let verified = verifier.join().expect("a panic aborts the process");
        fetched?;
        Ok(verified?.pop().expect("a backup has a snapshot"))
    }
}
