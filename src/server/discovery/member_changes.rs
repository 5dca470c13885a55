//! Passes a membership change from any member to the leader, because etcd clients follow no
//! redirect.
//!
//! The request is a record with a random ID, the term, and the index of the member list that it was
//! checked against. So no later leader executes it. Its sender sees a success in the member list,
//! and a refusal in a second record.

use kvorum_commands::Record;
use kvorum_core::{ChangeRefusal, Refusal};
use kvorum_protocol::{Change, Command, LogIndex};

use super::records::{RECORDS, read, with_command, write};
use super::{Directory, Recorder};

/// The text of the refusal to promote a learner that lags or does not respond.
pub const NOT_IN_SYNC: &str = "the learner is not in sync";

/// Calls `submit` with the write of a request.
pub fn request<R>(
    recorder: &mut Recorder<'_>,
    id: u64,
    change: &Change,
    submit: impl FnOnce(&mut Recorder<'_>, &Command<'_>) -> R,
) -> R {
    let text = format!(
        "{id} {} {} {change}",
        recorder.node.status().term,
        recorder.node.raft().membership().index()
    );
    with_command(recorder, Record::MemberChange, &text, submit)
}

/// Returns the reason why the leader has refused a request, if it has.
pub fn refusal<'t>(directory: Directory<'t>, id: u64) -> Option<&'t str> {
    read(directory, Record::MemberRefusal)?.1.strip_prefix(&format!("{id} "))
}

/// Executes the last request, if it is new and of this leader's term.
pub(super) fn execute(recorder: &mut Recorder<'_>) {
    let Some((version, text)) = read(recorder.directory(), Record::MemberChange) else { return };
    if version <= recorder.discovery.executed_change || !recorder.node.leads() {
        return;
    }
    if let Some((id, base, change)) = parse(text, recorder.node.status().term.0) {
        let refuse = |reason: String| Some(format!("{id} {reason}"));
        let refusal =
            match recorder.node.change_members(recorder.now, RECORDS, &change, Some(base), None) {
                Ok(index) => {
                    log::info!("proposed a membership change at index {index}: {change}");
                    None
                }
                // The next check tries again.
                Err(ChangeRefusal::Refused(Refusal::Busy) | ChangeRefusal::TooEarly) => return,
                Err(ChangeRefusal::Silent(_) | ChangeRefusal::Behind { .. }) => {
                    refuse(NOT_IN_SYNC.into())
                }
                Err(refusal) => refuse(refusal.to_string()),
            };
        refusal.inspect(|text| _ = write(recorder, Record::MemberRefusal, text, None));
    }
    recorder.discovery.executed_change = version;
}

/// Returns the ID, the base and the change of a request of `term`.
fn parse(text: &str, term: u64) -> Option<(u64, LogIndex, Change)> {
    let mut words = text.splitn(4, ' ');
    let mut number = || words.next()?.parse::<u64>().ok();
    let (id, requested_in, base) = (number()?, number()?, number()?);
    let change = Change::parse(words.next()?).ok()?;
    (requested_in == term).then_some((id, LogIndex(base), change))
}
