//! The keys of commands under earlier cluster versions.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::Arguments;

use crate::spec::CommandSpec;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};

impl CommandSpec {
    /// Returns the key specifications that `COMMAND` reports under a cluster version.
    pub(crate) fn reported_keys(&self, cluster_version: u16) -> &'static [KeySpec] {
        if Rules::of(cluster_version).has_redis_acl {
            return self.about.keys;
        }
        match self.name {
            "set" | "setnx" | "setex" | "psetex" | "getdel" | "bitfield" => {
                const { &[KeySpec::one(1, KeyUse::ReadUpdate)] }
            }
            "msetnx" => const { &[KeySpec::range(1, -1, 2, KeyUse::Overwrite)] },
            "bitop" => const { &[KeySpec::range(2, -1, 1, KeyUse::ReadUpdate)] },
            "copy" => const { &[KeySpec::range(1, 2, 1, KeyUse::Overwrite)] },
            "rename" | "renamenx" => const { &[KeySpec::range(1, 2, 1, KeyUse::ReadDelete)] },
            "move" => const { &[KeySpec::one(1, KeyUse::ReadDelete)] },
            _ if self.has(Flag::MovableKeys) => &[],
            _ => self.about.keys,
        }
    }

    /// Whether the command needs read permission under a cluster version, although it only writes.
    pub(crate) fn needed_read_permission_in(&self, cluster_version: u16) -> bool {
        !Rules::of(cluster_version).has_redis_acl
            && matches!(self.name, "setnx" | "setex" | "psetex")
    }

    /// Whether the keys follow an option that a cluster version lacks, so that it finds none.
    #[inline]
    pub(crate) fn hides_keys(&self, args: Arguments<'_>, cluster_version: u16) -> bool {
        let rules = Rules::of(cluster_version);
        !rules.has_redis_8_10_options
            && self.about.keys.iter().any(|spec| spec.locate.is_some())
            && self.about.options_version.is_some_and(|version| !rules.includes(version(args)))
    }
}
