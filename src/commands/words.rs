//! Argument parsing that commands share: integers, options and expiry times.

use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::parse_integer;
use kvorum_protocol::types::LogTimeMs;

use crate::command_error::CommandError;

/// Parses an integer.
#[inline]
pub(crate) fn integer(word: &[u8]) -> Result<i64, CommandError<'static>> {
    parse_integer(word).ok_or(CommandError::NotAnInteger)
}

/// Reads a number that Redis keeps in 32 bits.
pub(crate) fn short_integer(word: &[u8]) -> Result<i32, CommandError<'static>> {
    i32::try_from(integer(word)?).map_err(|_| {
        CommandError::Words(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        )
    })
}

/// Reads the number of a database.
pub(crate) fn database(word: &[u8]) -> Result<u8, CommandError<'static>> {
    let number = u8::try_from(short_integer(word)?).ok();
    number.filter(|number| *number < DATABASES).ok_or(CommandError::DbIndex)
}

pub(crate) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Returns a byte's lowercase hexadecimal digits, as Redis prints hashes.
pub(crate) fn hexadecimal(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)])
}

/// The unit of an expiry argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Seconds from now (`EX`).
    Seconds,
    /// Milliseconds from now (`PX`).
    Milliseconds,
    /// Seconds since 1970 (`EXAT`).
    UnixSeconds,
    /// Milliseconds since 1970 (`PXAT`).
    UnixMilliseconds,
}

impl Unit {
    /// The option of `SET` and `GETEX` with this name.
    pub(crate) fn of_option(word: &[u8]) -> Option<Unit> {
        let units = [
            ("EX", Unit::Seconds),
            ("PX", Unit::Milliseconds),
            ("EXAT", Unit::UnixSeconds),
            ("PXAT", Unit::UnixMilliseconds),
        ];
        units.into_iter().find_map(|(name, unit)| is(word, name).then_some(unit))
    }

    /// Converts `number` at log time `now` to a Unix time in milliseconds, which may be negative.
    /// Returns `None` on overflow.
    pub(crate) fn deadline(self, number: i64, now: LogTimeMs) -> Option<i64> {
        let milliseconds = match self {
            Unit::Seconds | Unit::UnixSeconds => number.checked_mul(1000)?,
            Unit::Milliseconds | Unit::UnixMilliseconds => number,
        };
        match self {
            Unit::Seconds | Unit::Milliseconds => {
                milliseconds.checked_add(i64::try_from(now.0).ok()?)
            }
            Unit::UnixSeconds | Unit::UnixMilliseconds => Some(milliseconds),
        }
    }
}

/// Parses the expiry argument of `SET` or `GETEX`, which must be positive.
pub(crate) fn deadline(
    command: &'static str,
    unit: Unit,
    word: &[u8],
    now: LogTimeMs,
) -> Result<LogTimeMs, CommandError<'static>> {
    let number = integer(word)?;
    let deadline = if number > 0 { unit.deadline(number, now) } else { None };
    let deadline = deadline.and_then(|deadline| u64::try_from(deadline).ok());
    deadline.map(LogTimeMs).ok_or(CommandError::ExpireTime(command))
}

pub(crate) fn number(word: &[u8]) -> Option<u64> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_redis_reads_them() {
        for (word, number) in [("0", 0), ("-1", -1), ("9223372036854775807", i64::MAX)] {
            assert_eq!(integer(word.as_bytes()).unwrap(), number);
        }
        for word in ["", "-", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808", "x"] {
            assert!(integer(word.as_bytes()).is_err(), "{word:?}");
        }
    }

    #[test]
    fn a_deadline_lies_ahead_or_is_refused() {
        let now = LogTimeMs(1_000_000);
        let at = |unit, word: &str| deadline("set", unit, word.as_bytes(), now).ok();
        assert_eq!(at(Unit::Seconds, "2"), Some(LogTimeMs(1_002_000)));
        assert_eq!(at(Unit::Milliseconds, "2"), Some(LogTimeMs(1_000_002)));
        assert_eq!(at(Unit::UnixSeconds, "2"), Some(LogTimeMs(2000)));
        for word in ["0", "-1", "9223372036854775807"] {
            assert_eq!(at(Unit::Seconds, word), None, "{word}");
        }
    }
}
