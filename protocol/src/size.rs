//! Parsing of sizes with units.

/// Parses a size in bytes, with the case-insensitive units of redis.conf and IEC 80000-13: `k`,
/// `m`, `g` are powers of 1000; `kb`, `mb`, `gb` and `kib`, `mib`, `gib` are powers of 1024.
/// Returns `None` for invalid input or overflow.
#[must_use]
pub fn parse(word: &str) -> Option<u64> {
    let digits = word.find(|c: char| !c.is_ascii_digit()).unwrap_or(word.len());
    let (count, unit) = word.split_at(digits);
    let unit: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "kb" | "kib" => 1 << 10,
        "mb" | "mib" => 1 << 20,
        "gb" | "gib" => 1 << 30,
        _ => return None,
    };
    count.parse::<u64>().ok()?.checked_mul(unit)
}
