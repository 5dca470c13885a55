//! The core's part of `SHARD STATUS`.

use kvorum_protocol::limits::LEASES;
use kvorum_protocol::shards::{Status, Totals};
use kvorum_state::shards::extension::StatusExtension;
use kvorum_state::shards::holds_data;

use crate::node::Node;

impl Node {
    /// Returns the additions to [`shard_status`](Node::shard_status).
    #[must_use]
    pub fn shard_status_extension(&self) -> StatusExtension {
        let (record, extension) = (self.state.store.record(), self.state.store.extension());
        let leader = self.shards.leader.as_ref().filter(|_| self.leads());
        StatusExtension {
            copies: record.map(|record| extension.all_copies(record)).unwrap_or_default(),
            suspension: self.suspension().map(str::to_owned),
            index: self.applied().0,
            secret_version: extension.secret_version,
            is_rotating: extension.is_rotating(),
            lacking_secret: leader.map(|it| self.lacking_secret(&it.upkeep)).unwrap_or_default(),
            join_token: None,
            users_version: record.map_or(0, |record| record.users_version),
        }
    }

    /// Returns the node's report, without the fields that the server fills in.
    #[must_use]
    pub fn shard_status(&self) -> Status {
        let store = &self.state.store;
        let (record, leader) =
            (store.record(), self.shards.leader.as_ref().filter(|_| self.leads()));
        let departure = record.and_then(|record| record.departure.clone());
        let totals = match record.filter(|_| !store.is_counting()) {
            Some(record) => store.totals(record.map.slots_of(record.map.own).iter()),
            None => Totals {
                keys: store.keys() as u64,
                bytes: store.key_bytes(),
                leases: if store.counts_leases() { store.count(LEASES).1 as u64 } else { 0 },
            },
        };
        let mover = leader.filter(|_| departure.is_some()).map(|leader| &leader.mover);
        Status {
            map: record.map(|record| record.map.clone()),
            schedule: record.map(|record| record.schedule.clone()).unwrap_or_default(),
            departure,
            progress: mover.map(|mover| mover.progress(&self.state)),
            time_ms: store.time().max(self.state.read_time).0,
            totals,
            memory_bytes: self.state.bytes() as u64,
            memory_max: self.config.memory_max,
            uninformed: leader.map(|leader| self.uninformed(&leader.announcer)).unwrap_or_default(),
            holds_data: holds_data(store),
            ..Status::default()
        }
    }
}
