//! `kvorum export` as JSON lines, which a server or this process converts from a snapshot.

use std::time::Instant;

use kvorum_client::{Connection, Reply, RequestId, Value};
use kvorum_commands::{ConsulDatabase, ExportCommand, ExportOptions};
use kvorum_protocol::ErrorCode;
use kvorum_protocol::binary::RequestHead;
use kvorum_state::store::search::Catalog;
use kvorum_storage::snapshot::{Export, Extras};
use serde_json::json;

use super::export::{ExportFlags, Output, Snapshot};
use super::omissions;
use super::values::Shared;
use crate::Error;
use crate::backup::{self, BackupError, SNAPSHOT_TIMEOUT, groups, refusal};
use crate::output::{of_reply, warn};
use crate::server_error::ServerError;

pub(super) fn export(flags: &ExportFlags, output: &mut Output) -> Result<(), Error> {
    let mut json = Json { flags, output: Some(output), objects: 0, all: Shared::default() };
    // This comes before any step that can fail, so that an import detects the failure.
    json.write_object(&json!({ "export": "begin" }))?;
    each_source(flags, &mut |source| json.copy(source))?;
    let lines = json.output.as_ref().map_or(0, |it| it.pairs) + json.objects + 1;
    json.write_object(&json!({ "export": "end", "lines": lines }))
}

/// Reports the data of the store that an export omits, without exporting anything.
pub(super) fn check(flags: &ExportFlags) -> Result<(), Error> {
    let mut json = Json { flags, output: None, objects: 0, all: Shared::default() };
    each_source(flags, &mut |source| json.copy(source))
}

fn options(flags: &ExportFlags) -> ExportOptions {
    ExportOptions {
        includes_leased: flags.include_leased,
        omits_expiry: flags.no_expiry,
        includes_totals: true,
        includes_extras: true,
    }
}

type Visit<'a> = &'a mut dyn FnMut(Source) -> Result<(), Error>;

fn each_source(flags: &ExportFlags, visit: Visit<'_>) -> Result<(), Error> {
    if flags.from.is_some() {
        return visit(Source::Snapshot { refusal: None });
    }
    flags.client.servers_of_group().map_err(BackupError::Client)?;
    let source = backup::first_of_flags(&flags.client, |mut connection| {
        let is_whole = groups::map_of_groups(&mut connection, &flags.client)?.is_none();
        is_whole.then(|| begin(connection, flags)).transpose()
    })?;
    match source {
        Some(source) => visit(source),
        None => each_group(flags, visit),
    }
}

/// Visits the groups one after another, and fails unless each has exactly the slots that the
/// root's map had for it at the start.
fn each_group(flags: &ExportFlags, visit: Visit<'_>) -> Result<(), Error> {
    let (_held, expected) = groups::hold(&flags.client)?;
    let owners = expected.groups.iter().filter(|it| !expected.slots_of(it.number).is_empty());
    for (at, group) in owners.enumerate() {
        let (store, slots) = (expected.store, expected.slots_of(group.number));
        // Every move raises an epoch, so equal claims before and after are those of the snapshot.
        let source = groups::first_of_group(&flags.client, store, group, |connection, before| {
            let mut source = begin(connection, flags)?;
            if before.slots_of(group.number) != slots {
                return Ok(None);
            }
            if let Source::Server(connection) = &mut source {
                let after = groups::map_of_groups(connection, &flags.client)?;
                return Ok(after.filter(|after| after.claims == before.claims).map(|_| source));
            }
            Ok(Some(source))
        })?;
        match source.ok_or(BackupError::Moving)? {
            source @ Source::Server(_) => visit(source)?,
            source if at == 0 => return visit(source),
            // The group has yet to be upgraded, or to receive a change of the user.
            Source::Snapshot { refusal } => {
                return Err(BackupError::Denied(refusal.unwrap_or_default()).into());
            }
        }
    }
    Ok(())
}

enum Source {
    /// The server has begun an export on this connection.
    Server(Box<Connection>),
    /// The server lacks `EXTRAS`, or denies `EXPORT`. A user may still export from a backup.
    Snapshot { refusal: Option<String> },
}

fn begin(mut connection: Connection, flags: &ExportFlags) -> Result<Source, ServerError> {
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    let mut scratch = Vec::new();
    let request = ExportCommand::Begin(options(flags)).request(&mut scratch);
    let reply = connection.call(RequestHead::default(), &request, deadline);
    match reply? {
        Reply::Error { code: ErrorCode::BadRequest, .. } => {
            let refusal = "an export from a release before 0.1.6 needs +backup; grant it, or use \
                           the kvorum command of that release";
            Ok(Source::Snapshot { refusal: Some(refusal.to_owned()) })
        }
        Reply::Error { code: ErrorCode::Denied, message } => {
            let remedy = "an export needs read permission on all keys: %R~* +export";
            Ok(Source::Snapshot { refusal: Some(format!("{message}; {remedy}")) })
        }
        reply => refusal(reply, |reply| matches!(reply, Reply::Number(_)).then_some(()))
            .map(|()| Source::Server(Box::new(connection))),
    }
}

/// An export in progress.
struct Json<'a, 'o> {
    flags: &'a ExportFlags,
    /// `None` if only the extras are checked.
    output: Option<&'a mut Output<'o>>,
    /// The number of lines without a key so far.
    objects: u64,
    all: Shared,
}

impl Json<'_, '_> {
    fn copy(&mut self, source: Source) -> Result<(), Error> {
        match source {
            Source::Server(mut connection) => self.download(&mut connection),
            Source::Snapshot { refusal } => self.convert(Snapshot::open(self.flags, refusal)?),
        }
    }

    fn download(&mut self, connection: &mut Connection) -> Result<(), Error> {
        let (flags, server) = (&self.flags.client, connection.address().to_owned());
        let lost = |what| BackupError::Lost { server: server.clone(), what };
        let mut scratch = Vec::new();
        let next = ExportCommand::Next.request(&mut scratch);
        let send = |connection: &mut Connection| -> Result<RequestId, BackupError> {
            let sent = connection.send(RequestHead::default(), &next, flags.deadline());
            sent.map_err(|error| lost(error.into()))
        };
        let mut pending = send(connection)?;
        let mut receive = || {
            // The server converts the following part while this one is transferred and written.
            let id = std::mem::replace(&mut pending, send(connection)?);
            connection.receive_for(id, flags.deadline()).map_err(|error| lost(error.into()))
        };
        let value = |reply: &Reply| match reply {
            Reply::Value { value, .. } => Value::decode(value),
            _ => None,
        };
        let extras = refusal(receive()?, |reply| decode_extras(&value(reply)?)).map_err(lost)?;
        self.add_extras(&extras)?;
        let Some(output) = &mut self.output else { return Ok(()) };
        let part =
            |reply: &Reply| value(reply).filter(|it| matches!(it, Value::Bytes(_) | Value::Null));
        while let Value::Bytes(lines) = refusal(receive()?, part).map_err(lost)? {
            output.write_lines(&lines)?;
        }
        Ok(())
    }

    fn convert(&mut self, snapshot: Snapshot) -> Result<(), Error> {
        let (now, mut lines) = (snapshot.now, Vec::new());
        snapshot.each_group(|reader, _, release| {
            let mut export = Export::new(reader, options(self.flags), now)?;
            release();
            self.add_extras(&export.extras)?;
            let Some(output) = &mut self.output else { return Ok(()) };
            while export.append_next(&mut lines)? {
                output.write_lines(&lines)?;
                lines.clear();
            }
            Ok(())
        })
    }

    /// Writes a group's libraries, indexes and Consul database, and reports its other extras.
    fn add_extras(&mut self, extras: &Extras) -> Result<(), Error> {
        self.all.check_export(self.flags, extras)?;
        if extras.withheld > 0 && self.output.is_some() && !self.flags.keys_only {
            let what = "the export omits function libraries or search indexes, which need \
                        +function|list and +ft._definitions, or else --keys-only";
            omissions::unsupported(self.flags.skip_unsupported, what)?;
        }
        if let Some(ConsulDatabase { number, is_shared }) = extras.consul_database {
            if self.flags.keys_only {
                warn(format_args!(
                    "--keys-only omits that Consul's keys are in database {number}; start the \
                     target's nodes with --consul-database {number}"
                ));
            }
            self.write_object(&json!({ "consul": { "database": number, "shared": is_shared } }))?;
        }
        let text = |bytes: &[u8]| of_reply(&Value::Bytes(bytes.to_vec()));
        for [key, code] in &extras.libraries {
            if self.all.add_library(key, code) {
                self.write_object(&json!({ "function": text(code) }))?;
            }
        }
        for words in Catalog::decode(&extras.indexes).commands() {
            self.write_object(&json!({ "search": Vec::from_iter(words.into_iter().map(text)) }))?;
        }
        self.all.check_libraries(self.flags.allow_partial)
    }

    /// Writes a line that has no key.
    fn write_object(&mut self, object: &serde_json::Value) -> Result<(), Error> {
        match &mut self.output {
            Some(output) if !self.flags.keys_only => {
                self.objects += 1;
                output.write(format!("{object}\n").as_bytes(), 0)
            }
            _ => Ok(()),
        }
    }
}

/// Decodes the first part of an export with `EXTRAS`.
fn decode_extras(part: &Value) -> Option<Extras> {
    let Value::Array(fields) = part else { return None };
    let [leased, etcd, consul, users, withheld, database, indexes, libraries @ ..] = &fields[..]
    else {
        return None;
    };
    let count = |field: &Value| u64::try_from(field.as_integer()?).ok();
    let bytes = |field: &Value| field.as_bytes().map(Vec::from);
    let libraries =
        libraries.as_chunks().0.iter().map(|[key, code]| Some([bytes(key)?, bytes(code)?]));
    Some(Extras {
        leased: count(leased)?,
        etcd: count(etcd)?,
        consul: count(consul)?,
        users: count(users)?,
        withheld: count(withheld)?,
        consul_database: ConsulDatabase::decode(database.as_bytes()?),
        indexes: bytes(indexes)?,
        libraries: libraries.collect::<Option<_>>()?,
    })
}
