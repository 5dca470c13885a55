//! Encodes the settings that `CONFIG SET` changes for all members of a machine.

use kvorum_commands::{EvictionPolicy, LogKind, LogLevel, Setting};

/// The number of such settings, besides the memory limit.
pub(super) const COUNT: usize = 12;

/// The value of each setting, if it has been set.
pub(super) type Values = [Option<u64>; COUNT];

const LEVELS: [LogLevel; 4] =
    [LogLevel::Debug, LogLevel::Verbose, LogLevel::Notice, LogLevel::Warning];

/// Returns a setting's position in [`Values`], and its value.
pub(super) fn encode(setting: &Setting) -> Option<(usize, u64)> {
    Some(match *setting {
        Setting::EvictionPolicy(policy) => {
            (0, EvictionPolicy::ALL.iter().position(|it| *it == policy)? as u64)
        }
        Setting::LogLevel(level) => (1, LEVELS.iter().position(|it| *it == level)? as u64),
        Setting::ClientOutputMax(bytes) => (2, bytes as u64),
        Setting::ConnectionsMax(count) => (3, count as u64),
        Setting::LatencyThreshold(ms) => (4, ms),
        Setting::TrackedKeysMax(count) => (5, count as u64),
        Setting::LogThreshold(kind, least) => (6 + kind as usize, least.map_or(0, |it| it + 1)),
        Setting::LogLength(kind, length) => (9 + kind as usize, length as u64),
        Setting::MemoryMax(_)
        | Setting::DatabaseLimits(_)
        | Setting::Notices(_)
        | Setting::ScriptStepsMax(_)
        | Setting::Tuning(..) => return None,
    })
}

pub(super) fn decode(position: usize, value: u64) -> Option<Setting> {
    let number = usize::try_from(value).ok()?;
    Some(match position {
        0 => Setting::EvictionPolicy(*EvictionPolicy::ALL.get(number)?),
        1 => Setting::LogLevel(*LEVELS.get(number)?),
        2 => Setting::ClientOutputMax(number),
        3 => Setting::ConnectionsMax(number),
        4 => Setting::LatencyThreshold(value),
        5 => Setting::TrackedKeysMax(number),
        6..9 => Setting::LogThreshold(LogKind::ALL[position - 6], value.checked_sub(1)),
        9..12 => Setting::LogLength(LogKind::ALL[position - 9], number),
        _ => return None,
    })
}
