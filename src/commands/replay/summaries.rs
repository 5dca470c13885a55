//! The summaries of commands under earlier cluster versions.

use kvorum_protocol::cluster_version::{COLLECTIONS, HARDENED, RELEASE_0_1_3, Rules, STREAMS};

use crate::spec::CommandSpec;

impl CommandSpec {
    /// Returns the summary that `COMMAND DOCS` and `HELP` report under a cluster version.
    pub(crate) fn reported_summary(&self, cluster_version: u16) -> &'static str {
        match self.name {
            "module|list" if !Rules::of(cluster_version).has_modules => {
                "Returns an empty list of modules."
            }
            _ if Rules::of(cluster_version).hides_help_from_scripts => self.summary,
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
}
