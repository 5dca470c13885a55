//! An administrator that narrows, deletes and creates a user, and that user's writes at any node.
//! As in the server, a node authorizes them against the users that it has applied, so a lagging one
//! admits writes after a revocation. None of these may follow the revocation in the log.
//!
//! They run only for seeds with the bit [`USER_SEEDS`], and have their own random number generator.

use kvorum_core::{Authentication, Node, Now, Options, Principal, ReplyTo};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::USERS;
use kvorum_protocol::{Command, LogIndex, Op};
use kvorum_replica::Origin;

use super::commands::encode_line;
use super::{Event, World};
use crate::world::chance::Chance;
use crate::world::time::{MILLISECOND, Time};
use crate::world::{Checked, Place, ensure};

pub const USER_SEEDS: u64 = 1 << 33;

/// The connection of all requests. Their replies are dropped.
pub const CONNECTION: Origin = Origin::Service(3);

/// The database of all requests, which the model of the keys ignores.
pub const DATABASE: u8 = 2;

const NAME: &str = "ada";

const GRANT: &str = "ACL SETUSER ada on nopass ~* +@all";
const HARMLESS: &str = "ACL SETUSER ada -get";
const REVOCATIONS: [&str; 3] = ["ACL SETUSER ada -set", "ACL SETUSER ada off", "ACL DELUSER ada"];

pub struct Users {
    chance: Chance,
    /// The mean time between two requests; `None` if the world has no users.
    pace: Option<Time>,
}

impl Users {
    /// The members send no user names to a leader that `holds_version`.
    pub fn new(seed: u64, holds_version: bool) -> Users {
        let mut chance = Chance::new(seed.rotate_left(13));
        let is_active = seed & USER_SEEDS != 0 && !holds_version;
        Users { pace: is_active.then(|| chance.magnitude(10, 60) * MILLISECOND), chance }
    }
}

fn submit(core: &mut Node, now: &Now, line: &str, principal: Option<Principal<'_>>) {
    let bytes = encode_line(DATABASE, line);
    let command = Command::new(Op::Call(Call::written(&bytes)));
    let to = ReplyTo { forwards: true, ..CONNECTION.reply_to(0) };
    core.write_as(now, to, &command, &Options::default(), principal);
}

/// Submits a write if the node's state permits it. Its value is the entry that created the user.
fn write_as_user(core: &mut Node, now: &Now) {
    let Some(item) = core.store().item(USERS, NAME.as_bytes()) else { return };
    let rules: Vec<&[u8]> = item.value().split(|byte| *byte == b' ').collect();
    let has = |rule: &str| rules.contains(&rule.as_bytes());
    if has("on") && has("+@all") && !has("-set") {
        let (name, authentication) = (NAME.as_bytes(), Authentication::Confirmed);
        let (version, users) = (item.version(), core.replicated().users_print());
        let line = format!("SET k {}", item.created());
        submit(core, now, &line, Some(Principal { name, authentication, version, users }));
    }
}

impl World {
    /// Sends a request to a random node.
    pub fn use_users(&mut self) {
        let Some(pace) = self.test.users.pace.filter(|_| !self.test.clients.are_quiet) else {
            return;
        };
        let delay = self.test.users.chance.wait(pace);
        self.after(delay, Event::Users);
        let place = self.test.users.chance.below(self.machines.len());
        if self.machines[place].is_up() {
            self.test.frontends[place].user_requests += 1;
            self.wake(place);
        }
    }

    /// Passes the requests of this turn to the core.
    pub fn serve_users(&mut self, place: Place, node: &mut Node, now: &Now) {
        for _ in 0..std::mem::take(&mut self.test.frontends[place].user_requests) {
            let revocation = self.test.users.chance.one_of(&REVOCATIONS);
            let changes =
                [(14, None), (3, Some(GRANT)), (1, Some(HARMLESS)), (2, Some(revocation))];
            match self.test.users.chance.weighted(&changes) {
                Some(change) => submit(node, now, change, None),
                None => write_as_user(node, now),
            }
        }
    }

    /// Each write in the log is by the user that exists there, and that user may write.
    pub fn check_users(&self) -> Checked {
        let (mut created, mut is_on, mut may_write) = (None::<LogIndex>, false, false);
        for (index, line) in self.test.checks.ledger().calls_in(DATABASE) {
            if line.starts_with("SET") {
                let is_same = created.is_some_and(|created| line == format!("SET k {created}"));
                ensure(is_same && may_write, "no write follows its user's revocation", || {
                    format!("entry {index} is {line}; the user is created by {created:?}")
                })?;
            } else {
                // Disabling a user ends its connections as a deletion does.
                let is_disabled = line.ends_with(" off");
                created.take_if(|_| is_on && is_disabled);
                created = line.contains("SETUSER").then(|| created.unwrap_or(index));
                is_on = line == GRANT || is_on && !is_disabled && created.is_some();
                may_write = line == GRANT || may_write && line == HARMLESS;
            }
        }
        Ok(())
    }
}
