//! Asks each member of a store for its own state. This needs no leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use kvorum_core::rebuild::generation;
use kvorum_machine::polling::{ask_staggered, pause};
use kvorum_machine::replies::is_transient;
use kvorum_machine::shard::store::{Remote, Report, addresses};
use kvorum_protocol::shards::{Group, GroupMember, Map, ROOT};

use crate::Error;
use crate::servers::ClientFlags;

/// The members of all groups. A cluster that is not sharded counts as a root.
pub(super) struct Census {
    /// The latest facts in any member's map.
    pub map: Map,
    pub is_sharded: bool,
    /// The reply of each address, or its error.
    replies: BTreeMap<String, Result<Report, kvorum_client::Error>>,
}

/// A member that responds.
pub(super) type Survivor<'a> = (&'a str, &'a Report);

impl Census {
    /// Starts at `--servers`, and follows the addresses that the members know.
    pub fn take(flags: &ClientFlags, remote: &Remote) -> Result<Census, Error> {
        let options = flags.options()?;
        let report = |address: &String| remote.report_of(address);
        let ask = |addresses| ask_staggered(&options, addresses, |_| true, report);
        let deadline = flags.deadline();
        // The survivors may be too busy to complete a handshake at the first attempt.
        let replies = loop {
            let replies = BTreeMap::from_iter(ask(flags.servers()));
            let may_change = replies.values().all(Result::is_err)
                && replies.values().any(|it| it.as_ref().is_err_and(is_transient));
            if !may_change || Instant::now() >= deadline {
                break replies;
            }
            pause();
        };
        // A lost member may have restarted without its data.
        let first = replies.values().flatten().max_by_key(|it| it.extension.index);
        let Some(Report { status, .. }) = first else {
            let errors = replies.into_values().filter_map(|it| Some(it.err()?.to_string()));
            let errors = Vec::from_iter(errors).join("; ");
            return Err(Error::Shard(format!("{errors}; name a running member in --servers")));
        };
        let map = status.map.clone().unwrap_or_else(|| Map::new(0, status.group.clone()));
        // No group has the number 0, so a merge takes all claims.
        let (map, is_sharded) = (Map { own: 0, ..map }, status.map.is_some());
        let mut census = Census { map, is_sharded, replies };
        loop {
            let (mut map, mut new) = (census.map.clone(), BTreeSet::new());
            for (_, report) in census.map.groups.iter().flat_map(|it| census.responding(it)) {
                report.status.map.iter().filter(|it| it.is_valid()).for_each(|it| map.merge(it));
                new.extend(addresses(&report.status.group));
            }
            new.extend(map.groups.iter().flat_map(addresses));
            new.retain(|address| !census.replies.contains_key(address));
            census.map = map;
            if new.is_empty() {
                return Ok(census);
            }
            census.replies.extend(ask(new.into_iter().collect()));
        }
    }

    fn responding(&self, group: &Group) -> impl Iterator<Item = Survivor<'_>> + Clone {
        let cluster = group.cluster;
        let replies =
            self.replies.iter().filter_map(|(it, reply)| Some((&**it, reply.as_ref().ok()?)));
        replies.filter(move |(_, report)| report.status.group.cluster == cluster)
    }

    /// Returns the member with the latest log. A member from before a rebuild does not count.
    pub fn latest(&self, group: &Group) -> Option<Survivor<'_>> {
        let has_data = |(_, Report { status, extension, .. }): &Survivor<'_>| {
            (status.map.is_some() || group.number == ROOT)
                && generation(status.group.term) >= generation(group.term)
                && extension.index > 0
        };
        self.responding(group).filter(has_data).max_by_key(
            |(_, Report { status, extension, .. })| {
                let own = status.group.members.iter().find(|it| it.id == extension.node);
                (
                    own.is_some(),
                    extension.last_term,
                    extension.last_index,
                    own.map(|it| it.is_voter),
                )
            },
        )
    }

    /// Returns the members that any server lists, except those that respond and are in `list`.
    pub fn lost<'a>(&'a self, group: &'a Group, list: &Group) -> Vec<&'a GroupMember> {
        let responding = self.responding(group);
        let stays = |member: &GroupMember| {
            let is_it = |(_, report): Survivor<'_>| report.extension.node == member.id;
            list.members.iter().any(|it| it.id == member.id) && responding.clone().any(is_it)
        };
        let lists = responding.clone().map(|(_, it)| &it.status.group).chain([group]);
        let members = lists.flat_map(|it| &it.members).filter(|it| !stays(it));
        BTreeMap::from_iter(members.map(|it| (it.id, it))).into_values().collect()
    }

    /// Whether most voters of a group respond, and need no other voter to elect a leader.
    pub fn has_majority(&self, group: &Group) -> bool {
        self.latest(group).is_some_and(|(_, Report { status, extension, .. })| {
            let lost = self.lost(group, &status.group);
            let voters = status.group.members.iter().filter(|it| it.is_voter);
            let missing = voters.clone().filter(|it| lost.iter().any(|lost| lost.id == it.id));
            let missing = missing.count();
            2 * missing < voters.count() && !(extension.awaits_voters && missing > 0)
        })
    }

    /// Whether a member of a group that responds has a leader.
    pub fn has_leader(&self, group: &Group) -> bool {
        self.responding(group).any(|(_, report)| report.status.group.leader != 0)
    }

    /// Returns the error of an address that has sent no report.
    pub fn error_of(&self, address: &str) -> Option<&kvorum_client::Error> {
        self.replies.get(address)?.as_ref().err()
    }

    /// Connects to a group through its latest member.
    pub fn connect(&self, flags: &ClientFlags, group: &Group) -> Result<Remote, Error> {
        let servers = Vec::from_iter(self.latest(group).map(|(address, _)| address.to_owned()));
        Ok(Remote::new(flags.options()?, &servers, format!("group {}", group.number))?)
    }
}
