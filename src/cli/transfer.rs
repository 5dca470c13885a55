//! `kvorum transfer`: starts a leadership transfer and waits for it to complete.

use std::fmt;
use std::time::Instant;

use kvorum_client::{Client, ErrorKind};
use kvorum_machine::polling::pause;
use kvorum_machine::replies::pairs;
use kvorum_protocol::NodeId;

use crate::Error;
use crate::output::Stdout;
use crate::servers::{ClientError, ClientFlags};

#[derive(Debug, clap::Args)]
pub(super) struct TransferFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// The new leader [default: the voter with the most up-to-date log]
    #[arg(long, value_name = "ID")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    to: Option<u16>,
}

/// A leader and its term, ordered by term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct View {
    term: u64,
    leader: u16,
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} leads in term {}", self.leader, self.term)
    }
}

pub(super) fn run(flags: &TransferFlags) -> Result<(), Error> {
    let client = flags.client.client_of_group()?;
    let deadline = flags.client.deadline();
    let before = view(&flags.client, &client);
    if before.is_some_and(|before| flags.to == Some(before.leader)) {
        return report(before);
    }
    match client.transfer(flags.to.map(NodeId)) {
        // The servers' status shows the outcome of a request that got no reply.
        Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {}
        result => result.map_err(ClientError::Call)?,
    }
    // Keep the newest view for the error, because the last poll may get no answer.
    let mut newest = before;
    loop {
        let now = view(&flags.client, &client);
        if now.is_some_and(|now| has_moved(before, now, flags.to)) {
            return report(now);
        }
        newest = newest.max(now);
        if Instant::now() >= deadline {
            let no_leader = kvorum_machine::Error::NoLeader.into();
            return Err(newest.map_or(no_leader, |it| Error::TransferTimeout(it.to_string())));
        }
        pause();
    }
}

fn has_moved(before: Option<View>, now: View, to: Option<u16>) -> bool {
    match (before, to) {
        (_, Some(to)) => now.leader == to,
        (Some(before), None) => now > before && now.leader != before.leader,
        (None, None) => true,
    }
}

fn report(view: Option<View>) -> Result<(), Error> {
    view.map_or(Ok(()), |view| writeln!(Stdout, "{view}"))
}

/// Returns the newest view among all servers. A single one could be the old leader, with a stale
/// view.
fn view(flags: &ClientFlags, client: &Client) -> Option<View> {
    let answers = flags.statuses(client).into_iter();
    answers.filter_map(|(_, answer)| view_of(&answer.ok()?)).max()
}

/// Parses a STATUS line; `None` if the node reports no leader.
fn view_of(status: &str) -> Option<View> {
    let pairs = pairs(status);
    let value = |name| pairs.iter().find(|(this, _)| *this == name).map(|(_, value)| *value);
    Some(View { term: value("term")?.parse().ok()?, leader: value("leader")?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_has_moved_when_another_leads_in_a_later_term() {
        let view = |term, leader| View { term, leader };
        let before = view_of("id=1 role=leader term=5 leader=1").unwrap();
        assert_eq!(before, view(5, 1));
        assert_eq!(view_of("id=2 role=candidate term=6 leader=none"), None);
        assert!(!has_moved(Some(before), before, None));
        assert!(!has_moved(Some(before), view(7, 1), None));
        assert!(has_moved(Some(before), view(6, 3), None));
        assert!(!has_moved(Some(before), view(6, 3), Some(2)));
        assert!(has_moved(None, view(6, 2), Some(2)));
    }
}
