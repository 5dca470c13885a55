//! The arguments of commands as they were under earlier cluster versions.

use kvorum_protocol::cluster_version::Rules;

use crate::data::geo::{FORMER_SEARCH, FORMER_SEARCH_STORE};
use crate::data::hash::expiry::FORMER_HSETEX;
use crate::data::string::bits::FORMER_BITOP;
use crate::spec::{Argument, CommandSpec};

impl CommandSpec {
    /// Returns the arguments that `COMMAND DOCS` reports under a cluster version.
    pub(crate) fn reported_arguments(&self, cluster_version: u16) -> &'static [Argument] {
        match (self.name, self.about.arguments) {
            ("list", [earlier @ .., _types, _sizes]) if !Rules::of(cluster_version).lists_types => {
                earlier
            }
            ("list", [earlier @ .., _sizes]) if !Rules::of(cluster_version).lists_sizes => earlier,
            ("bitop", _) if !Rules::of(cluster_version).has_redis_8_options => FORMER_BITOP,
            ("geosearch", _) if !Rules::of(cluster_version).has_redis_8_options => FORMER_SEARCH,
            ("geosearchstore", _) if !Rules::of(cluster_version).has_redis_8_options => {
                FORMER_SEARCH_STORE
            }
            ("hsetex", _) if !Rules::of(cluster_version).has_redis_8_options => FORMER_HSETEX,
            (_, arguments) => arguments,
        }
    }
}
