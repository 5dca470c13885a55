//! Key specifications and summaries as they were under earlier cluster versions.
//! Entries of those versions must replay unchanged, and a script can observe the difference.

use kvorum_protocol::cluster_version::{
    COLLECTIONS, HARDENED, RELEASE_0_1_3, RELEASE_0_1_6, Rules, STREAMS,
};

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

    /// Returns the summary that `COMMAND DOCS` and `HELP` report under a cluster version.
    pub(crate) fn reported_summary(&self, cluster_version: u16) -> &'static str {
        match self.name {
            "module|list" if !Rules::of(cluster_version).has_modules => {
                "Returns an empty list of modules."
            }
            _ if Rules::of(cluster_version).includes(RELEASE_0_1_6) => self.summary,
            _ if Rules::of(cluster_version).includes(RELEASE_0_1_3) => self.summary_in_version_11(),
            _ if Rules::of(cluster_version).includes(STREAMS) => self.summary_in_version_8(),
            _ if Rules::of(cluster_version).includes(COLLECTIONS) => self.summary_in_version_5(),
            _ if Rules::of(cluster_version).includes(HARDENED) => self.summary_in_version_4(),
            "client|no-touch" => "Does nothing: reads leave no trace at a key.",
            "config|set" => {
                "Changes settings of this node until it starts again; all of them or none."
            }
            "function|kill" => {
                "Always an error: no function runs for long, and nothing else runs meanwhile."
            }
            "object|freq" => "Always an error for a key that exists: uses are not counted.",
            "script|kill" => {
                "Always an error: no script runs for long, and nothing else runs meanwhile."
            }
            _ => self.summary_in_version_4(),
        }
    }

    fn summary_in_version_4(&self) -> &'static str {
        self.summary_in(include_str!("summaries_4.txt")).unwrap_or(self.summary_in_version_5())
    }

    fn summary_in_version_5(&self) -> &'static str {
        self.summary_in(include_str!("summaries_5.txt")).unwrap_or(self.summary_in_version_8())
    }

    fn summary_in_version_8(&self) -> &'static str {
        self.summary_in(include_str!("summaries_8.txt")).unwrap_or(self.summary_in_version_11())
    }

    fn summary_in_version_11(&self) -> &'static str {
        self.summary_in(include_str!("summaries_11.txt")).unwrap_or(self.summary)
    }

    /// Each line has the name and the former summary of a command whose summary has changed.
    fn summary_in(&self, lines: &'static str) -> Option<&'static str> {
        lines.lines().find_map(|line| line.strip_prefix(self.name)?.strip_prefix(' '))
    }

    /// Whether the command needs read permission under a cluster version, although it only writes.
    pub(crate) fn needed_read_permission_in(&self, cluster_version: u16) -> bool {
        !Rules::of(cluster_version).has_redis_acl
            && matches!(self.name, "setnx" | "setex" | "psetex")
    }
}
