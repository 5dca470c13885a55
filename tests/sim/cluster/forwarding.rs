//! Clients whose requests are forwarded, and the rules for them: each write is applied at most
//! once, a refused one never, and the requests of a connection take effect in order.

use std::collections::{BTreeMap, HashSet};

use kvorum_protocol::{LogIndex, Op, Quorum};

use super::World;
use super::clients::Op as Request;
use super::frontend::Outcome;
use crate::world::chance::Chance;
use crate::world::requests::{OpNumber, is_not_applied};
use crate::world::{Checked, ensure};

pub struct Forwarding {
    /// One bit per client. A client with a session never forwards.
    clients: u64,
    /// The requests that each connection's node has accepted, in order.
    accepted: BTreeMap<u64, Vec<OpNumber>>,
    replies: BTreeMap<OpNumber, Outcome>,
}

impl Forwarding {
    pub fn new(seed: u64) -> Forwarding {
        let mut chance = Chance::new(seed.rotate_left(32) ^ 1);
        let some = chance.between(0, 255);
        let clients = chance.one_of(&[0, some, u64::MAX]);
        Forwarding { clients, accepted: BTreeMap::new(), replies: BTreeMap::new() }
    }

    pub fn accept(&mut self, connection: u64, request: OpNumber) {
        self.accepted.entry(connection).or_default().push(request);
    }

    pub fn reply(&mut self, request: OpNumber, outcome: &Outcome) {
        self.replies.insert(request, outcome.clone());
    }
}

/// The requests of one connection that have been checked so far.
#[derive(Default)]
struct Earlier {
    last_write: LogIndex,
    /// The last write of each key.
    writes: BTreeMap<u32, LogIndex>,
    /// The latest entry that a read has seen.
    seen: LogIndex,
}

impl World {
    pub fn forwards(&self, request: &Request) -> bool {
        self.test.forwarding.clients >> request.client & 1 == 1 && !self.has_session(request.client)
    }

    pub fn check_forwarding(&self) -> Checked {
        let applied = self.values_applied_once()?;
        for requests in self.test.forwarding.accepted.values() {
            let mut earlier = Earlier::default();
            for number in requests {
                let Some(outcome) = self.test.forwarding.replies.get(number) else { continue };
                let request = self.test.clients.op(*number);
                let shown = || format!("request {number} is answered with {outcome:?}");
                if matches!(outcome, Outcome::Refused(refusal) if is_not_applied(*refusal)) {
                    let value = self.test.clients.write(request, 1).and_then(|write| write.value);
                    let is_applied = value.is_some_and(|value| applied.contains(&value));
                    ensure(!is_applied, "a refused write is never applied", shown)?;
                }
                ensure(earlier.allows(request, outcome), "a connection keeps its order", shown)?;
            }
        }
        Ok(())
    }

    /// Returns the values that SETs without a client's session have stored. Each is unique.
    fn values_applied_once(&self) -> Checked<HashSet<Vec<u8>>> {
        let (ledger, mut values) = (self.test.checks.ledger(), HashSet::new());
        for batch in ledger.batches_up_to(ledger.end()) {
            for (index, command) in batch.entries() {
                let Op::Set { value, .. } = command.op else { continue };
                let may_repeat = command.session.is_some_and(|name| !name.is_forwarded());
                ensure(
                    may_repeat || values.insert(value.to_vec()),
                    "a write is applied once",
                    || format!("entry {index} repeats {}", value.escape_ascii()),
                )?;
            }
        }
        Ok(values)
    }
}

impl Earlier {
    /// Whether a reply can follow the earlier ones. Quorums below a majority promise no order.
    fn allows(&mut self, request: &Request, outcome: &Outcome) -> bool {
        if !matches!(request.quorum, None | Some(Quorum::Majority | Quorum::All)) {
            return true;
        }
        let key = request.call().map(|call| call.key);
        match *outcome {
            Outcome::Value(version, _) => {
                self.seen = self.seen.max(version);
                key.and_then(|key| self.writes.get(&key)).is_none_or(|own| version >= *own)
            }
            Outcome::Reply(version, _) | Outcome::Deleted(version, _)
                if request.is_read() || request.is_dry =>
            {
                self.seen = self.seen.max(version);
                version >= self.last_write
            }
            Outcome::Written(version)
            | Outcome::Deleted(version, _)
            | Outcome::Reply(version, _) => {
                let is_in_order = version > self.last_write.max(self.seen);
                self.last_write = version;
                self.writes.extend(key.map(|key| (key, version)));
                is_in_order
            }
            Outcome::NotFound | Outcome::Refused(_) => true,
        }
    }
}
