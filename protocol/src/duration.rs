//! Parsing of durations with units.

/// Parses a whole number with the unit `ms`, `s`, `m`, `h` or `d` into milliseconds. Returns `None`
/// for invalid input or overflow.
#[must_use]
pub fn parse_ms(word: &str) -> Option<u64> {
    let (count, unit) = word.split_at(word.find(|c: char| !c.is_ascii_digit())?);
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    count.parse::<u64>().ok()?.checked_mul(unit_ms)
}
