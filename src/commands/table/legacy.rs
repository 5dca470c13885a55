//! The arguments of commands as they were under earlier cluster versions.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::Arguments;

use crate::admin::client::control::FORMER_KILL;
use crate::data::geo::{FORMER_SEARCH, FORMER_SEARCH_STORE};
use crate::data::hash::expiry::FORMER_HSETEX;
use crate::data::stream::{FORMER_XADD, FORMER_XREAD, FORMER_XREADGROUP};
use crate::data::string::bits::FORMER_BITOP;
use crate::spec::{Argument, CommandSpec};

impl CommandSpec {
    /// Returns the arguments that `COMMAND DOCS` reports under a cluster version.
    pub(crate) fn reported_arguments(&self, cluster_version: u16) -> &'static [Argument] {
        let lacks_8_10 = !Rules::of(cluster_version).has_redis_8_10_options;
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
            ("client|kill", _) if lacks_8_10 => FORMER_KILL,
            ("client|list", filters) if lacks_8_10 => &filters[..2],
            ("xadd", _) if lacks_8_10 => FORMER_XADD,
            ("xread", _) if lacks_8_10 => FORMER_XREAD,
            ("xreadgroup", _) if lacks_8_10 => FORMER_XREADGROUP,
            ("zscan", [earlier @ .., _no_scores]) if lacks_8_10 => earlier,
            (_, arguments) => arguments,
        }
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
