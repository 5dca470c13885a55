//! `kvorum status`: the STATUS lines of all members as one table.
//!
//! The given servers are queried first, then the members that they report, then the other groups of
//! a sharded store.

mod conditions;
pub(super) mod versions;

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use kvorum_client::{Cause, Client, Connection, Failure, Options, Reply};
use kvorum_core::Formation;
use kvorum_core::conditions::Condition;
use kvorum_core::rebuild::generation;
use kvorum_machine::polling::ask_all;
use kvorum_machine::replies::{describe_error, pairs, remedy};
use kvorum_machine::shard::store::{addresses, status_of, suspension_of};
use kvorum_machine::text::size;
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{LogIndex, MembersLine, NodeId, Request};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use crate::Error;
use crate::output::{GAP, Stdout, align, number_or_string, warn};
use crate::servers::ClientFlags;
use crate::shard::running_move;

/// The timeout for the member list of a server that has reported its status.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// The table's maximum width on a terminal, so that lines do not wrap.
const TERMINAL_COLUMNS_MAX: usize = 80;

/// The table's maximum width in a pipe or a file.
const COLUMNS_MAX: usize = 124;

/// A node that started less than this many seconds ago may still be waiting for the others.
const STARTUP_SECONDS: u64 = 60;

/// The remedy for a cluster that has lost its quorum.
pub(super) const RESTORE_ADVICE: &str = "if the other voters are permanently lost, run \
     kvorum shard rebuild; or stop a remaining node, and kvorum restore makes a new cluster from \
     its data directory";

/// The table shows `sync_us` only if a disk is this slow. No condition reports a disk that syncs
/// within a second.
const SLOW_SYNC_US: u64 = 50_000;

/// The columns shown as far as they fit, most important first.
const SHOWN: [&str; 21] = [
    "group",
    "id",
    "role",
    "suspended",
    "conditions",
    "behind_s",
    "sync_us",
    "term",
    "leader",
    "keys",
    "slots",
    "relaxed",
    "archive",
    "archive_lag_ms",
    "applied",
    "limit",
    "disk_free",
    "memory_bytes",
    "commit",
    "durable",
    "version",
];

#[derive(Debug, clap::Args)]
pub(super) struct StatusFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Show all fields, regardless of the width
    #[arg(long, conflicts_with = "json")]
    wide: bool,
    /// Print a JSON array with all fields of each server
    #[arg(long)]
    json: bool,
}

/// One server.
#[derive(Debug)]
struct Row {
    server: String,
    answer: Answer,
    /// The member list that this server reports.
    members: Option<MembersLine>,
}

#[derive(Debug)]
enum Answer {
    /// Its STATUS line.
    Status(String),
    /// No status: the reason, and the member's id if it is known. A server that rejects the
    /// client's TLS settings or credentials is running.
    Silent { reason: String, id: Option<NodeId>, is_running: bool },
    /// No answer, and no member has this address any more.
    Removed,
}

impl Row {
    fn ask(server: &str, client: &Client, options: &Options) -> (Answer, Option<MembersLine>) {
        match client.status(server) {
            Ok(status) => {
                (Answer::Status(versions::with_column(status)), ask_members(server, options))
            }
            Err(error) => {
                let is_running = error.is_lasting() || error.message().is_some();
                let reason = format!("{server}: {}", explain(error));
                (Answer::Silent { reason, id: None, is_running }, None)
            }
        }
    }

    /// Returns a field of its STATUS line.
    fn field(&self, name: &str) -> Option<&str> {
        let Answer::Status(line) = &self.answer else { return None };
        pairs(line).into_iter().find_map(|(this, value)| (this == name).then_some(value))
    }

    fn number(&self, name: &str) -> Option<u16> {
        self.field(name)?.parse().ok()
    }

    /// Returns the ID of its member, if that is known.
    fn id(&self) -> Option<NodeId> {
        match self.answer {
            Answer::Silent { id, .. } => id,
            _ => self.number("id").map(NodeId),
        }
    }

    /// The `name=value` pairs of its row.
    fn pairs(&self) -> Vec<(&str, String)> {
        let own = |(name, value): (&'static str, &str)| (name, value.to_owned());
        match &self.answer {
            Answer::Status(line) => {
                let shown = |(name, value): (_, &str)| match value.parse() {
                    // Scripts split the table at spaces.
                    Ok(bytes) if name == "disk_free" => (name, size(bytes).replace(' ', "")),
                    _ => (name, value.to_owned()),
                };
                pairs(line).into_iter().map(shown).collect()
            }
            Answer::Silent { id: Some(id), .. } => {
                vec![("id", id.to_string()), own(("role", "silent"))]
            }
            Answer::Silent { id: None, .. } => vec![own(("role", "silent"))],
            Answer::Removed => vec![own(("role", "removed"))],
        }
    }
}

/// Explains a missing status. The role `silent` alone suggests that the server is down.
fn explain(error: kvorum_client::Error) -> String {
    let (cause, has_message) = (error.cause().clone(), error.message().is_some());
    let reason = if has_message { describe_error(&error) } else { cause.to_string() };
    let (problem, remedy) = match cause {
        Cause::Denied => ("denies access", Some("check --user, --password-file and --tls")),
        Cause::LoginRequired => ("requires authentication", None),
        Cause::NoServer(Failure::Tls(_)) => ("the TLS handshake failed", remedy(&error)),
        // The client's message speaks of all servers.
        Cause::NoServer(failure @ (Failure::Io(_) | Failure::Unresolved | Failure::Closed))
            if !has_message =>
        {
            return format!("cannot connect: {failure}");
        }
        _ => return reason,
    };
    let remedy = remedy.map(|remedy| format!("; {remedy}")).unwrap_or_default();
    format!("{reason}{remedy} (the server is running, but {problem})")
}

/// Returns a server's member list; `None` if the request fails.
fn ask_members(server: &str, options: &Options) -> Option<MembersLine> {
    let deadline = Instant::now() + MEMBERS_TIMEOUT;
    let mut connection = Connection::open_with(server, options, deadline).ok()?;
    match connection.call(RequestHead::default(), &Request::Members, deadline).ok()? {
        Reply::Members(line) => MembersLine::parse(&line).ok(),
        _ => None,
    }
}

/// Queries the given servers, then the members that they report.
fn query(mut to_ask: Vec<String>, client: &Client, options: &Options) -> Vec<Row> {
    let mut rows = Vec::new();
    while !to_ask.is_empty() {
        let answers = ask_all(to_ask, |server| Row::ask(server, client, options));
        rows.extend(answers.into_iter().map(|(server, (answer, members))| Row {
            server,
            answer,
            members,
        }));
        to_ask = unasked(&rows);
    }
    identify_silent(&mut rows);
    rows
}

/// Queries the groups of a sharded store that have no row yet, and returns their rows by number.
fn query_groups(rows: &[Row], client: &Client, options: &Options) -> Vec<(u32, Vec<Row>)> {
    let mut sharded = rows.iter().filter(|row| row.field("group").is_some());
    let Some(map) = sharded.find_map(|row| status_of(client, &row.server).ok()?.map) else {
        return Vec::new();
    };
    let has_row =
        |number: u32| rows.iter().any(|row| row.field("group") == Some(&number.to_string()));
    let numbers = map.groups.iter().map(|group| group.number).filter(|number| !has_row(*number));
    ask_all(numbers.collect(), |number| {
        let mut servers = map.group(*number).map(addresses).unwrap_or_default();
        servers.retain(|server| rows.iter().all(|row| row.server != *server));
        query(servers, client, options)
    })
}

/// Describes the running moves, as the leaders of their sources report them.
fn moves(rows: &[Row], client: &Client) -> String {
    let is_source = |row: &&Row| row.field("move").is_some() && row.field("role") == Some("leader");
    let reports = rows.iter().filter(is_source).filter_map(|it| status_of(client, &it.server).ok());
    reports.filter_map(|report| Some(running_move(&report)? + "\n")).collect()
}

/// Whether a cluster that has had a leader now has too few running voters for a quorum.
pub(super) fn has_lost_quorum(flags: &ClientFlags) -> bool {
    let (Ok(client), Ok(options)) = (flags.client_of_any(), flags.options()) else { return false };
    let rows = query(flags.servers(), &client, &options);
    missing_quorum(&rows).is_some() && has_had_leader(&rows)
}

fn latest_members(rows: &[Row]) -> Option<&MembersLine> {
    rows.iter().filter_map(|row| row.members.as_ref()).max_by_key(|line| line.index)
}

/// Returns the numbers of running voters and of all voters, if too few run for a quorum.
fn missing_quorum(rows: &[Row]) -> Option<(usize, usize)> {
    running_voters(rows).filter(|(running, voters)| *running <= voters / 2)
}

/// Returns the numbers of running voters and of all voters.
fn running_voters(rows: &[Row]) -> Option<(usize, usize)> {
    let line = latest_members(rows)?;
    let is_running = |id: NodeId| {
        let rejects = |row: &Row| match row.answer {
            Answer::Silent { id: known, is_running, .. } => is_running && known == Some(id),
            _ => false,
        };
        answered(rows, line).any(|other| other == id) || rows.iter().any(rejects)
    };
    let running = line.members.voters().filter(|voter| is_running(voter.id)).count();
    Some((running, line.members.voters().count()))
}

/// Returns an empty server that waits for other voters. Those that run count only once it has the
/// condition `no_leader`, because they have not answered yet at each ordinary first start.
fn formation(rows: &[Row]) -> Option<(&str, Formation)> {
    let waits = rows.iter().filter_map(|row| {
        let ids = row.field("awaited_founders")?.split(',').filter_map(|id| id.parse().ok());
        let is_lasting = conditions::of(row).has(Condition::NoLeader);
        let runs = |id| rows.iter().any(|it| it.field("id").is_some() && it.id() == Some(id));
        let awaited = Vec::from_iter(ids.map(NodeId).filter(|id| is_lasting || !runs(*id)));
        (!awaited.is_empty()).then_some((row.server.as_str(), Formation { awaited }))
    });
    waits.min_by_key(|(_, formation)| formation.awaited.len())
}

fn has_had_leader(rows: &[Row]) -> bool {
    let mut fields = rows.iter().flat_map(Row::pairs);
    fields.any(|(name, value)| name == "term" && value != "0")
}

fn uptime_seconds(client: &Client, server: &str) -> Option<u64> {
    let info = client.ask_server(server, &["INFO", "server"]).ok()?;
    let mut lines = str::from_utf8(info.as_bytes()?).ok()?.lines();
    lines.find_map(|line| line.strip_prefix("uptime_in_seconds:"))?.parse().ok()
}

/// Explains why there is no leader. `uptime` is that of the node that has run longest.
fn no_leader_message(rows: &[Row], uptime: u64) -> String {
    let awaited = rows.iter().filter_map(|row| row.field("awaited_voters"));
    if let Some(voters) = awaited.filter(|it| !it.is_empty()).min_by_key(|it| it.len()) {
        return format!("no leader without node {voters}: {}", Condition::AwaitingVoters);
    }
    if let Some(((server, formation), (running, voters))) =
        formation(rows).zip(running_voters(rows))
    {
        return format!("no leader: {running} of {voters} voters reachable; {server}: {formation}");
    }
    let Some((running, voters)) = missing_quorum(rows) else {
        return "no leader is elected yet; if this persists, check the logs of the nodes"
            .to_owned();
    };
    let message = format!(
        "no leader: {running} of {voters} voters reachable, but a quorum needs {}; start the \
         other voters",
        voters / 2 + 1
    );
    match has_had_leader(rows) && uptime >= STARTUP_SECONDS {
        true => format!("{message}; {RESTORE_ADVICE}"),
        false => message,
    }
}

/// Explains why the servers of one cluster have no leader; `None` if they have one.
fn leader_problem(rows: &[Row], client: &Client) -> Option<String> {
    has_no_leader(rows).then(|| {
        let running = rows.iter().filter(|row| row.members.is_some());
        let uptime = running.filter_map(|row| uptime_seconds(client, &row.server)).max();
        no_leader_message(rows, uptime.unwrap_or(0))
    })
}

/// Names a leader that a rebuild has removed, and that still accepts writes.
fn replaced_leader(rows: &[Row]) -> Option<String> {
    let rebuilds = |row: &Row| Some(generation(row.field("term")?.parse().ok()?));
    let is_replaced = |row: &&Row| {
        let mut peers = rows.iter().filter(|it| it.field("group") == row.field("group"));
        row.field("role") == Some("leader") && peers.any(|it| rebuilds(it) > rebuilds(row))
    };
    let row = rows.iter().find(is_replaced)?;
    Some(format!(
        "{} still leads the members that a rebuild has removed, and its writes will be lost; stop \
         those members, or let them reach the rebuilt ones",
        row.server
    ))
}

/// Explains why a group serves no slot; `None` if it does. A follower may merely be catching up.
fn suspension(rows: &[Row], client: &Client) -> Option<String> {
    let mut leaders = rows.iter().filter(|row| row.field("role") == Some("leader"));
    let row = leaders.find(|row| row.field("suspended").is_some())?;
    Some(format!("no slot is served: {}", suspension_of(client, &row.server)?))
}

pub(super) fn run(flags: &StatusFlags) -> Result<(), Error> {
    let client = flags.client.client_of_any()?;
    let options = flags.client.options()?;
    let mut rows = query(flags.client.servers(), &client, &options);
    let mut problems = Vec::from_iter(leader_problem(&rows, &client));
    let named = flags.client.servers().len();
    let has_unfit = conditions::has_unfit(&rows[..named], &rows);
    let groups = query_groups(&rows, &client, &options);
    let all = [&rows].into_iter().chain(groups.iter().map(|(_, group)| group));
    let replaced = Vec::from_iter(all.filter_map(|rows| replaced_leader(rows)));
    let is_split = !replaced.is_empty();
    problems.extend(replaced);
    let has_machines = rows.iter().any(|row| row.field("machine").is_some());
    let (of_machines, warned) = if has_machines {
        crate::machine::warnings(flags.client.seeds()?)
    } else {
        Default::default()
    };
    let is_held = versions::is_held(&rows) || groups.iter().any(|it| versions::is_held(&it.1));
    let own = rows.iter().find_map(|row| row.field("group"));
    let prefix = own.map(|number| format!("group {number}: ")).unwrap_or_default();
    let notes = suspension(&rows, &client).into_iter().chain(versions::notes(&rows, is_held));
    let notes = notes.chain(conditions::warnings(&rows, warned));
    problems.extend(notes.map(|it| format!("{prefix}{it}")));
    for (number, group) in groups {
        let notes = leader_problem(&group, &client).into_iter().chain(suspension(&group, &client));
        let notes = notes
            .chain(versions::notes(&group, is_held))
            .chain(conditions::warnings(&group, warned));
        problems.extend(notes.map(|it| format!("group {number}: {it}")));
        rows.extend(group);
    }
    problems.extend(of_machines);
    let text = match (flags.json, flags.wide) {
        (true, _) => json(&rows),
        (false, true) => table(&rows, None),
        _ if io::stdout().is_terminal() => {
            table(&rows, Some(TERMINAL_COLUMNS_MAX)) + &versions::summary(&rows)
        }
        (false, false) => table(&rows, Some(COLUMNS_MAX)),
    };
    Stdout.write_all(text.as_bytes())?;
    if !flags.json {
        Stdout.write_all(moves(&rows, &client).as_bytes())?;
    }
    for row in &rows {
        match &row.answer {
            Answer::Silent { reason, .. } => warn(reason),
            Answer::Removed => warn(format_args!(
                "{}: no member has this address any more; remove it from --servers",
                row.server
            )),
            Answer::Status(_) => {}
        }
    }
    for problem in problems {
        warn(problem);
    }
    let is_silent = |row: &Row| matches!(row.answer, Answer::Silent { .. });
    match rows[..named].iter().any(is_silent) {
        true => Err(Error::Unreachable),
        false if has_unfit || is_split => Err(Error::Exited(1)),
        false => Ok(()),
    }
}

/// Returns the ids of the servers that answered and belong to the same cluster as `line`.
fn answered<'r>(rows: &'r [Row], line: &'r MembersLine) -> impl Iterator<Item = NodeId> + 'r {
    let lines = rows.iter().filter_map(|row| row.members.as_ref());
    lines.filter(move |other| other.cluster == line.cluster).map(|other| other.id)
}

/// Returns the addresses of members not yet queried. Skips members that answered at another
/// address, as with mapped ports.
fn unasked(rows: &[Row]) -> Vec<String> {
    let mut addresses: Vec<String> = Vec::new();
    for line in rows.iter().filter_map(|row| row.members.as_ref()) {
        for member in line.members.members() {
            let is_known = rows.iter().any(|row| row.server == member.client)
                || addresses.contains(&member.client)
                || answered(rows, line).any(|id| id == member.id);
            if !is_known {
                addresses.push(member.client.clone());
            }
        }
    }
    addresses
}

/// Identifies the silent servers. One counts as removed if the membership has changed, all current
/// members have answered, and it is not among them.
fn identify_silent(rows: &mut [Row]) {
    let lines: Vec<MembersLine> = rows.iter().filter_map(|row| row.members.clone()).collect();
    let is_complete = |line: &MembersLine| {
        let mut members = line.members.members().iter();
        line.index > Some(LogIndex(1))
            && members.all(|member| answered(rows, line).any(|id| id == member.id))
    };
    let all_are_there = !lines.is_empty() && lines.iter().all(is_complete);
    for row in rows {
        let Answer::Silent { id, .. } = &mut row.answer else { continue };
        let members = lines.iter().flat_map(|line| line.members.members());
        *id = members.into_iter().find(|member| member.client == row.server).map(|it| it.id);
        if all_are_there && id.is_none() {
            row.answer = Answer::Removed;
        }
    }
}

/// Whether some servers answered and none of them reports a leader.
fn has_no_leader(rows: &[Row]) -> bool {
    let lines = rows.iter().filter_map(|row| match &row.answer {
        Answer::Status(line) => Some(line),
        _ => None,
    });
    let mut lines = lines.peekable();
    lines.peek().is_some() && lines.all(|line| pairs(line).contains(&("leader", "none")))
}

/// Formats one row per server and one column per field, in the order of the STATUS line. Omits the
/// least important columns if the table would be wider than `columns_max`.
fn table(rows: &[Row], columns_max: Option<usize>) -> String {
    let parsed: Vec<_> = rows.iter().map(|row| (row.server.as_str(), row.pairs())).collect();
    // Take the column order from the most complete row.
    let longest = parsed.iter().max_by_key(|(_, pairs)| pairs.len());
    let longest = longest.map_or(&[][..], |(_, pairs)| pairs);
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in longest.iter().chain(parsed.iter().flat_map(|(_, pairs)| pairs)) {
        // The warnings below the table have that error.
        if !names.contains(name) && *name != "archive_error" {
            names.push(name);
        }
    }
    let column = |name: &str| -> Vec<String> {
        let value = |(_, pairs): &(&str, Vec<(&str, String)>)| {
            let found = pairs.iter().find(|(this, _)| *this == name).map(|(_, value)| value);
            found.filter(|value| !value.is_empty()).cloned().unwrap_or_else(|| "-".to_owned())
        };
        [name.to_owned()].into_iter().chain(parsed.iter().map(value)).collect()
    };
    let servers = ["server"].into_iter().chain(parsed.iter().map(|(server, _)| *server));
    let servers: Vec<String> = servers.map(str::to_owned).collect();
    let width = |column: &[String]| column.iter().map(String::len).max().unwrap_or(0);
    let shown: Vec<&str> = match columns_max {
        None => names,
        Some(columns_max) => {
            let mut available = columns_max.saturating_sub(width(&servers));
            let fits = |name: &&str| {
                let column = column(name);
                let is_notable = column[1..].iter().any(|value| match *name {
                    "sync_us" => value.parse().is_ok_and(|it: u64| it >= SLOW_SYNC_US),
                    "behind_s" => value.parse().is_ok_and(|it: u64| it > 0),
                    _ => value != "-",
                });
                let rest = available.checked_sub(width(&column) + GAP.len()).filter(|_| is_notable);
                available = rest.unwrap_or(available);
                rest.is_some()
            };
            let shown: Vec<&str> = SHOWN.into_iter().filter(fits).collect();
            names.into_iter().filter(|name| shown.contains(name)).collect()
        }
    };
    let columns = [servers].into_iter().chain(shown.into_iter().map(column));
    let columns: Vec<Vec<String>> = columns.collect();
    let line = |row: usize| columns.iter().map(|column| column[row].clone()).collect::<Vec<_>>();
    align(&(0..=rows.len()).map(line).collect::<Vec<_>>())
}

/// Formats the rows as JSON, with numeric values as numbers.
fn json(rows: &[Row]) -> String {
    let objects = rows.iter().map(|row| {
        let mut object = Map::new();
        object.insert("server".into(), Value::from(row.server.as_str()));
        let mut insert = |name: &str, value: &str| {
            object.insert(name.into(), number_or_string(value));
        };
        match &row.answer {
            Answer::Status(line) => {
                pairs(line).into_iter().for_each(|(name, value)| match name {
                    "archive_error" => insert(name, &percent_decode_str(value).decode_utf8_lossy()),
                    _ => insert(name, value),
                });
            }
            Answer::Silent { reason, id, .. } => {
                if let Some(id) = id {
                    insert("id", &id.to_string());
                }
                insert("error", reason);
            }
            Answer::Removed => insert("role", "removed"),
        }
        Value::Object(object)
    });
    format!("{:#}\n", Value::Array(objects.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(server: &str, answer: Answer, members: &str) -> Row {
        let members = (!members.is_empty()).then(|| MembersLine::parse(members).unwrap());
        Row { server: server.to_owned(), answer, members }
    }

    fn status(line: &str) -> Answer {
        Answer::Status(line.to_owned())
    }

    fn silent(server: &str) -> Row {
        let reason = format!("{server}: no answer in time");
        row(server, Answer::Silent { reason, id: None, is_running: false }, "")
    }

    fn rows() -> [Row; 3] {
        [
            silent("down:1"),
            row("127.0.0.1:6379", status("id=1 role=leader keys=1000 w=all learners="), ""),
            row("b:1", status("id=2 role=follower keys=7 w=all learners= extra=x"), ""),
        ]
    }

    #[test]
    fn the_wide_table_is_aligned_and_has_every_server_and_name() {
        let expected = "\
server          id  role      keys  w    learners  extra
down:1          -   silent    -     -    -         -
127.0.0.1:6379  1   leader    1000  all  -         -
b:1             2   follower  7     all  -         x
";
        assert_eq!(table(&rows(), None), expected);
    }

    #[test]
    fn the_table_shows_what_matters_as_far_as_there_is_room() {
        let expected = "\
server          id  role      keys
down:1          -   silent    -
127.0.0.1:6379  1   leader    1000
b:1             2   follower  7
";
        assert_eq!(table(&rows(), Some(34)), expected);
        assert_eq!(table(&rows(), Some(100)), expected);
        let narrower = table(&rows(), Some(33));
        assert!(narrower.starts_with("server          id  role\n"), "{narrower}");
    }

    #[test]
    fn the_table_shows_the_sync_time_of_a_slow_disk() {
        let shown = |line| table(&[row("a:1", status(line), "")], Some(100));
        assert_eq!(shown("id=1 sync_us=900"), "server  id\na:1     1\n");
        assert_eq!(shown("id=1 sync_us=200000"), "server  id  sync_us\na:1     1   200000\n");
    }

    #[test]
    fn a_limit_that_a_stopped_member_causes_is_explained() {
        let is_explained = |third, members| {
            let line = format!("id=1 member=1=a:1/a:2 member=2=b:1/b:2 {members} index=1");
            let leader = row("a:1", status("id=1 role=leader conditions=disk_limit"), &line);
            let full = |server| row(server, status("id=2 conditions=disk_too_small"), "");
            let mut rows = [leader, full("b:1"), full("mapped:1"), third];
            identify_silent(&mut rows);
            let warnings = conditions::warnings(&rows, Default::default());
            warnings.iter().any(|it| it.contains("c:1 is down and the disk of b:1 is too small"))
        };
        let three = "member=3=c:1/c:2";
        assert!(is_explained(silent("c:1"), three));
        assert!(!is_explained(row("c:1", status("id=3 role=follower"), ""), three));
        assert!(!is_explained(silent("c:1"), "learner=3=c:1/c:2 member=4=d:1/d:2"));
        assert!(is_explained(silent("c:1"), "member=3=c:1/c:2 member=4=d:1/d:2"));
        assert!(!is_explained(silent("c:1"), "member=3=c:1/c:2 member=4=d:1/d:2 member=5=e:1/e:2"));
    }

    #[test]
    fn members_are_asked_that_nobody_has_named() {
        let line = "id=1 member=1=a:1/a:2 member=2=b:1/b:2 member=3=c:1/c:2 cluster=7 index=1";
        let mut rows = vec![row("mapped:1", status("id=1"), line), silent("b:1")];
        assert_eq!(unasked(&rows), ["c:1"]);
        rows.push(row("c:1", status("id=3"), &line.replace("id=1 ", "id=3 ")));
        assert_eq!(unasked(&rows), [""; 0]);
        identify_silent(&mut rows);
        assert!(matches!(rows[1].answer, Answer::Silent { id: Some(NodeId(2)), .. }), "{rows:?}");
    }

    #[test]
    fn a_silent_server_that_is_no_member_any_more_was_removed() {
        let line = "id=1 member=1=a:1/a:2 member=2=b:1/b:2 cluster=7 index=9";
        let first = || row("a:1", status("id=1"), line);
        let second = || row("b:1", status("id=2"), &line.replace("id=1 ", "id=2 "));
        let is_removed = |mut rows: Vec<Row>| {
            identify_silent(&mut rows);
            matches!(rows[0].answer, Answer::Removed)
        };
        assert!(is_removed(vec![silent("c:1"), first(), second()]));
        // It may be the second one, behind a mapped port.
        assert!(!is_removed(vec![silent("c:1"), first(), silent("b:1")]));
        let never_changed = row("a:1", status("id=1"), "id=1 member=1=a:1/ cluster=7 index=1");
        assert!(!is_removed(vec![silent("c:1"), never_changed]));
        assert!(!is_removed(vec![silent("c:1")]));
    }

    #[test]
    fn nobody_leads_when_servers_say_so_and_not_when_none_answers() {
        let row = |line: &str| row("a:1", status(line), "");
        assert!(has_no_leader(&[silent("b:1"), row("id=1 role=candidate leader=none")]));
        assert!(!has_no_leader(&[row("id=1 leader=none"), row("id=2 leader=3")]));
        assert!(!has_no_leader(&[silent("b:1")]));
    }

    #[test]
    fn restore_is_advised_only_for_a_lost_quorum() {
        let line = "id=1 member=1=a:1/a:2 member=2=b:1/b:2 member=3=c:1/c:2 cluster=7 index=1";
        let advises = |term: u64, uptime, is_running| {
            let second = Answer::Silent { reason: String::new(), id: Some(NodeId(2)), is_running };
            let first = status(&format!("id=1 term={term} leader=none"));
            let rows = [row("a:1", first, line), row("b:1", second, ""), silent("c:1")];
            no_leader_message(&rows, uptime).contains(RESTORE_ADVICE)
        };
        assert!(advises(3, STARTUP_SECONDS, false));
        assert!(!advises(0, STARTUP_SECONDS, false), "a new cluster");
        assert!(!advises(3, 5, false), "a restart");
        assert!(!advises(3, STARTUP_SECONDS, true), "a voter rejects the password");
    }

    #[test]
    fn a_leader_from_before_a_rebuild_is_reported() {
        let of = |first: &str| {
            let rebuilt = row("new:1", status("id=6 role=leader term=1000000001"), "");
            replaced_leader(&[row("old:1", status(first), ""), rebuilt])
        };
        assert!(of("id=2 role=leader term=7").unwrap().starts_with("old:1 still leads"));
        assert_eq!(of("id=2 role=follower term=7"), None);
        assert_eq!(of("id=2 role=leader term=7 group=2"), None);
        assert_eq!(of("id=5 role=leader term=1000000000"), None);
    }

    #[test]
    fn the_json_has_the_same() {
        let value: Value = serde_json::from_str(&json(&rows())).unwrap();
        assert_eq!(value[0]["server"], "down:1");
        assert!(value[0]["error"].as_str().unwrap().contains("no answer"));
        assert_eq!((&value[1]["keys"], &value[1]["role"]), (&1000.into(), &"leader".into()));
        assert_eq!(value[2]["learners"], "");
    }
}
