//! Lists and discards the members that machines have set aside after a rebuild.

use std::time::{Duration, Instant};

use kvorum_machine::connection::Connection;
use kvorum_machine::polling::pause_until;
use kvorum_machine::set_aside::advice_for;
use kvorum_machine::text::{printable, size};
use kvorum_placement::{Placement, Request, SetAside, listed};
use serde_json::{Value as Json, json};

use super::PlanFlags;
use super::change::POLL_INTERVAL;
use crate::Error;
use crate::confirmation::confirm_loss;
use crate::output::{align, counted, warn};

/// A member that is set aside, with its machine.
type Entry = (u32, SetAside);

pub(super) fn entries(placement: &Placement) -> Vec<Entry> {
    let machines = placement.machines.iter();
    machines.flat_map(|it| it.set_aside.iter().map(|member| (it.id, member.clone()))).collect()
}

pub(super) fn table(entries: &[Entry]) -> (String, Json) {
    let mut rows = vec![["machine", "group", "bytes", "directory"].map(str::to_owned)];
    let json = entries.iter().map(|(machine, SetAside { group, path, bytes, .. })| {
        rows.push([machine.to_string(), group.to_string(), size(*bytes), printable(path)]);
        json!({ "machine": machine, "group": group, "bytes": bytes, "directory": path })
    });
    let json = json.collect();
    (align(&rows), json)
}

/// Names the members that the store will no longer list after a request.
pub(super) fn warn_of_leaving(placement: &Placement, request: &Request) {
    let ids = match request {
        Request::Remove(ids) => &ids[..],
        Request::Replace(id, _) => std::slice::from_ref(id),
        _ => return,
    };
    for machine in ids.iter().filter_map(|id| placement.machine(*id)) {
        let paths = Vec::from_iter(machine.set_aside.iter().map(|it| printable(&it.path)));
        if !paths.is_empty() {
            warn(format_args!("warning: on machine {}, {}", machine.id, advice_for(&paths)));
        }
    }
}

pub(super) fn discard(flags: &PlanFlags, ids: &[u32]) -> Result<(), Error> {
    let mut connection = Connection::open(flags.common.client.seeds()?)?;
    let stored = connection.read()?;
    let placement = stored.required()?.clone();
    if let Some(id) = ids.iter().find(|id| placement.machine(**id).is_none()) {
        return Err(Error::Refused(format!(
            "the store has no machine {id}; see `kvorum machine list`"
        )));
    }
    let mut chosen = entries(&placement);
    chosen.retain(|(id, _)| ids.is_empty() || ids.contains(id));
    let (text, json) = table(&chosen);
    let text = if chosen.is_empty() { "no member is set aside" } else { text.trim_end() };
    flags.common.json.print(text, &json!({ "set_aside": json }))?;
    if chosen.is_empty() || flags.confirmation.dry_run {
        return Ok(());
    }
    let members = counted(chosen.len() as u64, "member", "members");
    let effect = format!("this deletes {members}, which may have the only copy of lost writes");
    confirm_loss(flags.confirmation.yes, &effect)?;
    // A member that is set aside in the meantime stays.
    let is_chosen =
        |id, it: &SetAside| chosen.iter().any(|other| (other.0, &other.1.path) == (id, &it.path));
    let deadline = flags.wait_ms.map(|ms| Instant::now() + Duration::from_millis(ms.into()));
    let pending = loop {
        let (mut stored, mut pending) = (connection.read()?, Vec::new());
        let mut placement = stored.required()?.clone();
        for machine in &mut placement.machines {
            for member in machine.set_aside.iter_mut().filter(|it| is_chosen(machine.id, it)) {
                member.is_discarded = true;
                pending.push(machine.id);
            }
        }
        pending.dedup();
        if connection.replace(&mut stored, placement.clone())? {
            let reachable = connection.survey(&placement)?.0.reachable(&placement);
            let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
            if is_late || !pending.iter().any(|id| reachable.contains(id)) {
                break pending;
            }
        }
        pause_until(Instant::now() + POLL_INTERVAL);
    };
    if !pending.is_empty() {
        return Err(Error::Shard(format!(
            "the deletion is still pending on {}; it continues when a machine is reachable, and a \
             machine's log has any error",
            listed("machine", &pending)
        )));
    }
    let result = format!("deleted {members}");
    flags.common.json.print(&result, &json!({ "result": result }))
}
