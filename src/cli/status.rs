//! `kvorum status`: the STATUS lines of all members as one table.
//!
//! The given servers are queried first, then the members that they report.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{LogIndex, MembersLine, NodeId, Request};
use serde_json::{Map, Value};

use super::Error;
use super::servers::{ClientFlags, ask_all};
use crate::client::{Client, Connection, Options, Reply};

/// How long a server that has answered may take to name the members.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// The table's maximum width, so that lines do not wrap.
const COLUMNS_MAX: usize = 100;

/// The columns shown as far as they fit, most important first.
const SHOWN: [&str; 10] = [
    "id",
    "role",
    "term",
    "leader",
    "keys",
    "relaxed",
    "applied",
    "memory_bytes",
    "commit",
    "durable",
];

#[derive(Debug, clap::Args)]
pub(super) struct StatusFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Show all that the servers say of themselves, however wide that is
    #[arg(long, conflicts_with = "json")]
    wide: bool,
    /// Print an array of JSON objects, one for each server, with all that it says
    #[arg(long)]
    json: bool,
}

/// One server.
#[derive(Debug)]
struct Row {
    server: String,
    said: Said,
    /// The member list that this server reports.
    members: Option<MembersLine>,
}

#[derive(Debug)]
enum Said {
    /// Its STATUS line.
    Status(String),
    /// No answer: the reason, and the member's id if it is known.
    Silent { reason: String, id: Option<NodeId> },
    /// No answer, and no member has this address any more.
    Removed,
}

impl Row {
    fn ask(server: &str, client: &Client, options: &Options) -> (Said, Option<MembersLine>) {
        match client.status(server) {
            Ok(status) => (Said::Status(status), ask_members(server, options)),
            Err(error) => {
                let reason = format!("{server}: {}", error.cause());
                (Said::Silent { reason, id: None }, None)
            }
        }
    }

    /// The `name=value` pairs of its row.
    fn pairs(&self) -> Vec<(&str, String)> {
        let own = |(name, value): (&'static str, &str)| (name, value.to_owned());
        match &self.said {
            Said::Status(line) => {
                pairs(line).into_iter().map(|(name, value)| (name, value.to_owned())).collect()
            }
            Said::Silent { id: Some(id), .. } => {
                vec![("id", id.to_string()), own(("role", "silent"))]
            }
            Said::Silent { id: None, .. } => vec![own(("role", "silent"))],
            Said::Removed => vec![own(("role", "removed"))],
        }
    }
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

pub(super) fn run(flags: &StatusFlags) -> Result<(), Error> {
    let (client, options) = (flags.client.client_of_any()?, flags.client.options()?);
    let mut rows = Vec::new();
    let mut to_ask = flags.client.servers();
    let named = to_ask.len();
    while !to_ask.is_empty() {
        let answers = ask_all(to_ask, |server| Row::ask(server, &client, &options));
        rows.extend(answers.into_iter().map(|(server, (said, members))| Row {
            server,
            said,
            members,
        }));
        to_ask = unasked(&rows);
    }
    explain_silence(&mut rows);
    let text = match (flags.json, flags.wide) {
        (true, _) => json(&rows),
        (false, true) => table(&rows, None),
        (false, false) => table(&rows, Some(COLUMNS_MAX)),
    };
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()?;
    for row in &rows {
        match &row.said {
            Said::Silent { reason, .. } => writeln!(io::stderr(), "kvorum: {reason}")?,
            Said::Removed => writeln!(
                io::stderr(),
                "kvorum: {}: no member of the cluster is there any more: take it off --servers",
                row.server
            )?,
            Said::Status(_) => {}
        }
    }
    if nobody_leads(&rows) {
        writeln!(
            io::stderr(),
            "kvorum: no node knows a leader; if most nodes are lost for good, stop one that is \
             left, and kvorum restore makes a new cluster from its data directory"
        )?;
    }
    let is_silent = |row: &Row| matches!(row.said, Said::Silent { .. });
    if rows[..named].iter().any(is_silent) { Err(Error::Silent) } else { Ok(()) }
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
fn explain_silence(rows: &mut [Row]) {
    let lines: Vec<MembersLine> = rows.iter().filter_map(|row| row.members.clone()).collect();
    let is_complete = |line: &MembersLine| {
        let mut members = line.members.members().iter();
        line.index > Some(LogIndex(1))
            && members.all(|member| answered(rows, line).any(|id| id == member.id))
    };
    let all_are_there = !lines.is_empty() && lines.iter().all(is_complete);
    for row in rows {
        let Said::Silent { id, .. } = &mut row.said else { continue };
        let members = lines.iter().flat_map(|line| line.members.members());
        *id = members.into_iter().find(|member| member.client == row.server).map(|it| it.id);
        if all_are_there && id.is_none() {
            row.said = Said::Removed;
        }
    }
}

/// Whether some servers answered and none of them reports a leader.
fn nobody_leads(rows: &[Row]) -> bool {
    let lines = rows.iter().filter_map(|row| match &row.said {
        Said::Status(line) => Some(line),
        _ => None,
    });
    let mut lines = lines.peekable();
    lines.peek().is_some() && lines.all(|line| pairs(line).contains(&("leader", "none")))
}

/// One row a server, one column a name, in the order in which the names first appear. What does not
/// fit into `columns_max` is left out, the least important first.
fn table(rows: &[Row], columns_max: Option<usize>) -> String {
    let parsed: Vec<_> = rows.iter().map(|row| (row.server.as_str(), row.pairs())).collect();
    // Take the column order from the most complete row.
    let longest = parsed.iter().max_by_key(|(_, pairs)| pairs.len());
    let longest = longest.map_or(&[][..], |(_, pairs)| pairs);
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in longest.iter().chain(parsed.iter().flat_map(|(_, pairs)| pairs)) {
        if !names.contains(name) {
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
            let mut room = columns_max.saturating_sub(width(&servers));
            let has_room = |name: &&str| {
                let column = column(name);
                let is_empty = column[1..].iter().all(|value| value == "-");
                let rest = room.checked_sub(width(&column) + GAP.len()).filter(|_| !is_empty);
                room = rest.unwrap_or(room);
                rest.is_some()
            };
            let shown: Vec<&str> = SHOWN.into_iter().filter(has_room).collect();
            names.into_iter().filter(|name| shown.contains(name)).collect()
        }
    };
    let columns = [servers].into_iter().chain(shown.into_iter().map(column));
    let columns: Vec<Vec<String>> = columns.collect();
    let mut text = String::new();
    for row in 0..=rows.len() {
        let cell = |column: &Vec<String>| format!("{:<1$}", column[row], width(column));
        let line: Vec<String> = columns.iter().map(cell).collect();
        text.push_str(line.join(GAP).trim_end());
        text.push('\n');
    }
    text
}

/// Between two columns.
const GAP: &str = "  ";

/// Formats the rows as JSON, with numeric values as numbers.
fn json(rows: &[Row]) -> String {
    let objects = rows.iter().map(|row| {
        let mut object = Map::new();
        object.insert("server".into(), Value::from(row.server.as_str()));
        let mut insert = |name: &str, value: &str| {
            let number = value.parse::<u64>().map(Value::from);
            object.insert(name.into(), number.unwrap_or_else(|_| Value::from(value)));
        };
        match &row.said {
            Said::Status(line) => {
                pairs(line).into_iter().for_each(|(name, value)| insert(name, value));
            }
            Said::Silent { reason, id } => {
                if let Some(id) = id {
                    insert("id", &id.to_string());
                }
                insert("error", reason);
            }
            Said::Removed => insert("role", "removed"),
        }
        Value::Object(object)
    });
    format!("{:#}\n", Value::Array(objects.collect()))
}

/// The `name=value` pairs of a STATUS line; a value may be empty.
pub(super) fn pairs(line: &str) -> Vec<(&str, &str)> {
    line.split_ascii_whitespace().filter_map(|word| word.split_once('=')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(server: &str, said: Said, members: &str) -> Row {
        let members = (!members.is_empty()).then(|| MembersLine::parse(members).unwrap());
        Row { server: server.to_owned(), said, members }
    }

    fn status(line: &str) -> Said {
        Said::Status(line.to_owned())
    }

    fn silent(server: &str) -> Row {
        let reason = format!("{server}: no answer in time");
        row(server, Said::Silent { reason, id: None }, "")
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
    fn members_are_asked_that_nobody_has_named() {
        let line = "id=1 member=1=a:1/a:2 member=2=b:1/b:2 member=3=c:1/c:2 cluster=7 index=1";
        let mut rows = vec![row("mapped:1", status("id=1"), line), silent("b:1")];
        assert_eq!(unasked(&rows), ["c:1"]);
        rows.push(row("c:1", status("id=3"), &line.replace("id=1 ", "id=3 ")));
        assert_eq!(unasked(&rows), [""; 0]);
        explain_silence(&mut rows);
        assert!(matches!(rows[1].said, Said::Silent { id: Some(NodeId(2)), .. }), "{rows:?}");
    }

    #[test]
    fn a_silent_server_that_is_no_member_any_more_was_removed() {
        let line = "id=1 member=1=a:1/a:2 member=2=b:1/b:2 cluster=7 index=9";
        let first = || row("a:1", status("id=1"), line);
        let second = || row("b:1", status("id=2"), &line.replace("id=1 ", "id=2 "));
        let is_removed = |mut rows: Vec<Row>| {
            explain_silence(&mut rows);
            matches!(rows[0].said, Said::Removed)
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
        assert!(nobody_leads(&[silent("b:1"), row("id=1 role=candidate leader=none")]));
        assert!(!nobody_leads(&[row("id=1 leader=none"), row("id=2 leader=3")]));
        assert!(!nobody_leads(&[silent("b:1")]));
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
