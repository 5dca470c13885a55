//! Applies the steps of a [sharded store](kvorum_protocol::shards) to a group's state.
//!
//! `root`, `source` and `target` hold the steps of each role, and `repair` and `rebuild` those for
//! groups that fail. The leader's side, which decides when to take a step, is in the core's
//! `shards`.

mod rebuild;
mod repair;
mod root;
mod source;
mod target;

use std::collections::BTreeSet;

use kvorum_commands::deleted_libraries;
use kvorum_crash::inject_bug;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{DATABASES, KEY_BYTES_MAX, USER_BYTES_MAX, USERS, USERS_MAX};
use kvorum_protocol::peer::SECRET_BYTES_MIN;
use kvorum_protocol::shards::{
    Announcement, Envelope, Invitation, Map, Message as _, Publications, ROOT, Record, Step,
    StepError, User, Users,
};

use super::KeyspaceWriter;
use crate::import::is_holding;
use crate::shards::holds_data;
use crate::store::extension::{Extension, ExtraEnvelope, ExtraStep, MALFORMED, Secret};

/// The largest record. A thousand groups of three take about a fiftieth of it.
const RECORD_BYTES_MAX: usize = 16 << 20;

/// The reply to a step.
type Stepped = Result<Vec<u8>, StepError>;

fn refused<T>(cause: impl Into<String>) -> Result<T, StepError> {
    Err(StepError::Refused(cause.into()))
}

/// Converts the cluster version in a step, whose encoding has no 16-bit integers.
fn sent_version(version: u32) -> u16 {
    version.try_into().unwrap_or(u16::MAX)
}

/// Epochs stay below this, so that the numbers of later moves cannot overflow.
const EPOCH_END: u64 = 1 << 63;

const ONLY_ROOT: &str = "only group 1 schedules moves and removes groups";

/// Applies steps through the writer of their entry.
pub struct Steps<'w, 'a> {
    keys: &'w mut KeyspaceWriter<'a>,
}

impl<'w, 'a> Steps<'w, 'a> {
    pub fn of(keys: &'w mut KeyspaceWriter<'a>) -> Self {
        Steps { keys }
    }

    /// Applies an encoded step. Only a piece has `items`.
    pub(super) fn step(&mut self, envelope: &[u8], items: &[u8]) -> Stepped {
        let Ok(Envelope { store, to, index, time_ms, step }) = Envelope::decode(envelope) else {
            return refused(MALFORMED);
        };
        let extra = ExtraEnvelope::decode(envelope).ok().filter(|_| self.is_extended());
        let mut extra = extra.unwrap_or_default();
        extra.step.take_if(|step| {
            matches!(step, ExtraStep::EndMoves(_) | ExtraStep::Resume(_))
                && !self.keys.metadata.rules().rebuilds_groups
        });
        let step = match step {
            Some(Step::Reserve(proposal)) => return self.reserve(proposal),
            Some(Step::Join(invitation)) => return self.join(invitation),
            None if extra.step.is_none() => return refused(MALFORMED),
            step => step,
        };
        let record =
            self.keys.store.slots.record().filter(|it| (it.map.store, it.map.own) == (store, to));
        let Some(mut record) = record.cloned() else {
            return refused(format!("this cluster is not group {to} of the sender's store"));
        };
        let is_early = self.keys.version.0 <= index;
        inject_bug!(self.keys.store, VersionsNotRaised, is_early = false);
        if is_early {
            return Err(StepError::Retry("its log index is not above the sender's yet".into()));
        }
        let Some(step) = step else {
            return self.extra_step(record, extra.step.take().expect("it has one of the two"));
        };
        match step {
            Step::Reserve(_) | Step::Join(_) => unreachable!("they have no recipient"),
            Step::Plan(_) | Step::Cancel(_) | Step::Remove(_) | Step::Hold(_) if to != ROOT => {
                refused(ONLY_ROOT)
            }
            Step::Plan(_) | Step::Remove(_) | Step::Open(_) | Step::Take(_)
                if self.keys.store.slots.extension().is_rebuilt =>
            {
                Err(StepError::Retry(rebuild::UNFINISHED.into()))
            }
            Step::Plan(plan) => self.plan(record, plan),
            Step::Cancel(number) => self.cancel(record, number),
            Step::Remove(group) => self.remove_group(record, group),
            Step::Hold(ms) => self.hold(record, ms),
            Step::Announce(announcement) => self.merge(record, announcement, &extra),
            Step::Open(offer) => self.open(record, offer, time_ms),
            Step::Piece(piece) => self.piece(record, &piece, time_ms, items),
            Step::Take(handover) => self.take_slots(record, &handover),
            Step::Drop(number) => self.drop_move(record, number),
            Step::Publish(publications) => self.publish_all(&publications),
            Step::Fence(number) => self.fence(record, number),
            Step::Lift(number) => self.lift(record, number),
            Step::Give(fence) => self.give(record, fence),
            Step::Abort(verdict) => {
                self.abort(&mut record, verdict);
                self.save(record)
            }
            Step::Purge(purge) => self.purge(&purge),
            Step::Finish(number) => self.finish(record, number),
        }
    }

    fn extra_step(&mut self, record: Record, step: ExtraStep) -> Stepped {
        match step {
            ExtraStep::Stall(_) | ExtraStep::Abandon(_) | ExtraStep::RequestRotation(())
                if record.map.own != ROOT =>
            {
                return refused(ONLY_ROOT);
            }
            ExtraStep::Stall(group) => return self.stall(record, group),
            ExtraStep::Abandon(lost) => return self.abandon(record, lost.removed),
            ExtraStep::Assign(changes) => return self.assign(record, &changes),
            ExtraStep::EndMoves(rebuild) => return self.end_moves(record, &rebuild),
            ExtraStep::Resume(rebuild) => return self.resume(record, &rebuild),
            ExtraStep::GetSecret(()) => return Ok(self.get_secret(record)),
            ExtraStep::SetSecret(secret) => return self.set_secret(record, secret),
            ExtraStep::GetDeletedLibraries(()) => {
                return Ok(deleted_libraries(self.keys).join(&b'\n'));
            }
            ExtraStep::Probe(()) => {}
            ExtraStep::Leave(()) => self.keys.store.detach(self.keys.version),
            ExtraStep::Confirm(number) => self.release(number),
            ExtraStep::RequestRotation(()) => self.amend_extension(|it| it.is_rotation_due = true),
            ExtraStep::ForgetSecrets(version) => self.forget_secrets(version),
        }
        Ok(Vec::new())
    }

    /// Whether the cluster version allows the [extension](crate::store::extension).
    fn is_extended(&self) -> bool {
        self.keys.metadata.rules().repairs_shards
    }

    /// Changes the extension of the stored record.
    fn amend_extension(&mut self, change: impl FnOnce(&mut Extension)) {
        let mut extension = self.keys.store.slots.extension().clone();
        change(&mut extension);
        if let Some(record) = self
            .keys
            .store
            .slots
            .record()
            .filter(|_| extension != *self.keys.store.slots.extension())
        {
            self.keys.store.put_record(self.keys.version, record.clone(), extension);
        }
    }

    fn save(&mut self, record: Record) -> Stepped {
        if record.encoded_len() > RECORD_BYTES_MAX {
            return refused(format!("the map is over the limit of {RECORD_BYTES_MAX} bytes"));
        }
        self.keys.store.put_record(
            self.keys.version,
            record,
            self.keys.store.slots.extension().clone(),
        );
        Ok(Vec::new())
    }

    fn is_importing(&self) -> bool {
        is_holding(self.keys.store, self.keys.store.time())
    }

    /// Returns the reason to refuse a move if a flush is scheduled. A flush stays in its group, so
    /// it would miss the keys that leave, and remove those that arrive.
    fn flush_refusal(&self) -> Option<String> {
        let database = (0..DATABASES)
            .find(|it| self.keys.store.has_scheduled_flush(self.keys.metadata.db_index(*it)))?;
        Some(format!(
            "database {database} has a delayed flush_all; wait for it, or empty the database now \
             with MCFLUSH"
        ))
    }

    fn join(&mut self, Invitation { map, secret }: Invitation) -> Stepped {
        if let Some(own) = self.keys.store.slots.record().map(|record| &record.map) {
            return match (own.store == map.store, own.own) {
                (true, number) if number == map.own => Ok(Vec::new()),
                (true, number) => refused(format!("the cluster is already group {number}")),
                (false, _) => refused("the cluster belongs to another store; start an empty one"),
            };
        }
        if holds_data(self.keys.store) {
            return refused("the cluster already holds data; start an empty one");
        }
        if !map.is_valid() || map.own <= ROOT || !map.slots_of(map.own).is_empty() {
            return refused(MALFORMED);
        }
        self.save(Record { map, secret, ..Record::default() })
    }

    fn merge(
        &mut self,
        mut record: Record,
        announcement: Announcement,
        extra: &ExtraEnvelope,
    ) -> Stepped {
        let Announcement { map, verdict, order, users } = announcement;
        let (sender, own) = (map.own, record.map.own);
        let users = users.filter(|users| own != ROOT && users.version > record.users_version);
        let is_valid = |user: &User| (1..=USER_BYTES_MAX).contains(&user.name.len());
        let all = users.as_ref().map_or(&[][..], |users| &users.users);
        // The limit does not count `default`.
        if !map.is_valid() || all.len() > USERS_MAX + 1 || !all.iter().all(is_valid) {
            return refused(MALFORMED);
        }
        if record.map.removed.contains(&sender) {
            return refused(format!("group {sender} has been removed from the store"));
        }
        self.merge_map(&mut record, &map);
        self.take_orphaned_copies(&mut record, &map);
        let theirs = Rules::of(sent_version(extra.cluster_version));
        if theirs.repairs_shards && sender != own {
            self.note_upgraded(&record.map, sender);
        }
        let relays = theirs.relays_announcements && self.keys.metadata.rules().relays_announcements;
        if relays && sender == ROOT && own != ROOT {
            self.amend_extension(|it| it.has_relay = true);
        }
        if let Some(verdict) = verdict {
            self.settle(&mut record, sender, verdict);
        }
        let order = order.filter(|order| order.source == own);
        let accepted = order.map_or(Ok(()), |order| self.accept_order(&mut record, order));
        let former_version = record.users_version;
        record.users_version = users.as_ref().map_or(former_version, |users| users.version);
        let saved = self.save(record)?;
        if let Some(Users { users, .. }) = users {
            // A user that the root has created since must not inherit the connections of its name.
            let is_new = |created: u64| (1..created).contains(&former_version);
            for (user, _) in users.iter().zip(&extra.users_created).filter(|it| is_new(*it.1)) {
                self.keys.store.remove(USERS, &user.name);
            }
            self.replace_users(&users);
        }
        accepted.map(|()| saved)
    }

    fn replace_users(&mut self, users: &[User]) {
        for User { name, rules } in users {
            if self.keys.store.item(USERS, name).is_none_or(|item| item.value() != rules) {
                self.keys.store.put(self.keys.version, USERS, name, None, rules);
            }
        }
        // The search passes over the whole table.
        let names: BTreeSet<&[u8]> = users.iter().map(|user| &user.name[..]).collect();
        if self.keys.store.database(USERS).count().0 > names.len() {
            let mut all: Vec<Box<[u8]>> = Vec::new();
            self.keys.store.database(USERS).each(|item| all.push(item.key().into()));
            for name in all.iter().filter(|name| !names.contains(&name[..])) {
                self.keys.store.remove(USERS, name);
            }
        }
    }

    fn publish_all(&mut self, publications: &Publications) -> Stepped {
        if publications.all.iter().any(|it| it.channel.len() > KEY_BYTES_MAX) {
            return refused(MALFORMED);
        }
        for it in &publications.all {
            self.keys.history.note_message(self.keys.version, &it.channel, &it.message, false);
        }
        Ok(Vec::new())
    }
}

// The steps that replace the groups' secret. They need cluster version 9.

/// The most earlier secrets that the root keeps for the groups that are down.
const FORMER_SECRETS_MAX: usize = 64;

/// Whether a group or a member of `before` is missing in `after`.
fn has_shrunk(before: &Map, after: &Map) -> bool {
    before.groups.iter().any(|old| {
        after.group(old.number).is_none_or(|new| {
            old.members.iter().any(|member| new.members.iter().all(|it| it.id != member.id))
        })
    })
}

impl Steps<'_, '_> {
    /// Adds the facts of another map. A group or a member that has left knows the secret, so the
    /// root then replaces it.
    fn merge_map(&mut self, record: &mut Record, other: &Map) {
        record.map.merge(other);
        let before =
            self.keys.store.slots.record().filter(|it| it.map.own == ROOT && self.is_extended());
        if before.is_some_and(|before| has_shrunk(&before.map, &record.map)) {
            self.amend_extension(|it| it.is_rotation_due = true);
        }
        self.follow_map(record);
    }

    /// Records that a group can take a new secret, and set moves aside.
    fn note_upgraded(&mut self, map: &Map, group: u32) {
        self.amend_extension(|it| {
            it.upgraded.extend((!it.upgraded.contains(&group)).then_some(group));
            it.upgraded.retain(|group| map.group(*group).is_some());
        });
    }

    fn get_secret(&self, record: Record) -> Vec<u8> {
        let version = self.keys.store.slots.extension().secret_version;
        Secret { version, text: record.secret }.encode_to_vec()
    }

    fn set_secret(&mut self, mut record: Record, secret: Secret) -> Stepped {
        if secret.text.len() < SECRET_BYTES_MIN {
            return refused(MALFORMED);
        }
        if secret.version < self.keys.store.slots.extension().secret_version {
            return Ok(Vec::new());
        }
        let former = std::mem::replace(&mut record.secret, secret.text);
        // The root's announcements must reach a group that has missed several rotations.
        let kept_max = if record.map.own == ROOT { FORMER_SECRETS_MAX } else { 1 };
        self.amend_extension(|it| {
            it.secret_version = secret.version;
            if former != record.secret {
                it.former_secrets.insert(0, former);
                it.former_secrets.truncate(kept_max);
                it.is_rotation_due = false;
            }
        });
        self.save(record)
    }

    fn forget_secrets(&mut self, version: u64) {
        if version == self.keys.store.slots.extension().secret_version {
            self.amend_extension(|it| {
                it.former_secrets.clear();
                it.confirmed_secret_version = version;
            });
        }
    }
}
