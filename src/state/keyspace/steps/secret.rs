//! The steps that replace the groups' secret. They need cluster version 9.

use kvorum_protocol::peer::SECRET_BYTES_MIN;
use kvorum_protocol::shards::{Map, Message as _, ROOT, Record};

use super::{MALFORMED, Stepped, Steps, refused};
use crate::store::extension::Secret;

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
    pub(super) fn merge_map(&mut self, record: &mut Record, other: &Map) {
        record.map.merge(other);
        let before =
            self.keys.store.slots.record().filter(|it| it.map.own == ROOT && self.is_extended());
        if before.is_some_and(|before| has_shrunk(&before.map, &record.map)) {
            self.amend_extension(|it| it.is_rotation_due = true);
        }
        self.follow_map(record);
    }

    /// Records that a group can take a new secret, and set moves aside.
    pub(super) fn note_upgraded(&mut self, map: &Map, group: u32) {
        self.amend_extension(|it| {
            it.upgraded.extend((!it.upgraded.contains(&group)).then_some(group));
            it.upgraded.retain(|group| map.group(*group).is_some());
        });
    }

    pub(super) fn get_secret(&self, record: Record) -> Vec<u8> {
        let version = self.keys.store.slots.extension().secret_version;
        Secret { version, text: record.secret }.encode_to_vec()
    }

    pub(super) fn set_secret(&mut self, mut record: Record, secret: Secret) -> Stepped {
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

    pub(super) fn forget_secrets(&mut self, version: u64) {
        if version == self.keys.store.slots.extension().secret_version {
            self.amend_extension(|it| {
                it.former_secrets.clear();
                it.confirmed_secret_version = version;
            });
        }
    }
}
