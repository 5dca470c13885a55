//! All settings of a node: the released [`Config`], and the settings added since.

use super::{CgroupLimits, Config, ConfigError, RawConfig, given, value};

/// All settings of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The settings of release 0.1.2.
    pub base: Config,
    /// The cluster version does not rise above this one while this node is a member.
    pub hold_cluster_version: Option<u16>,
}

impl Settings {
    /// Parses the raw values, and fits the defaults into the container's limits.
    ///
    /// # Errors
    /// A value is invalid or conflicts with another.
    pub fn new(raw: &RawConfig, limits: CgroupLimits) -> Result<Settings, ConfigError> {
        Ok(Settings {
            base: Config::new(raw)?.within(raw, limits),
            hold_cluster_version: given(raw, "hold_cluster_version", value::held_version)?
                .flatten(),
        })
    }
}

impl From<Config> for Settings {
    fn from(base: Config) -> Settings {
        Settings { base, hold_cluster_version: None }
    }
}
