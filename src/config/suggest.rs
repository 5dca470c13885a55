//! Suggestions for unknown names. A wrong suggestion is worse than none, so the rules are strict.

/// Settings of Redis, and their counterparts.
const REDIS_SETTINGS: [(&str, &str); 11] = [
    ("appendfsync", "fsync"),
    ("bind", "listen"),
    ("dir", "data"),
    ("data_dir", "data"),
    ("host", "listen"),
    ("maxclients", "connections_max"),
    ("maxmemory", "memory_max"),
    ("maxmemory_policy", "evict"),
    ("port", "listen"),
    ("proto_max_bulk_len", "value_bytes_max"),
    ("requirepass", "password_file"),
];

/// Returns the setting that corresponds to this setting of Redis.
#[must_use]
pub fn setting_of_redis(name: &str) -> Option<&'static str> {
    let name = normalize(name);
    REDIS_SETTINGS.into_iter().find_map(|(redis, own)| (redis == name).then_some(own))
}

/// Returns the only name that differs from `name` by a typo, by the order of its words, or by a
/// missing unit or `file` at the end.
#[must_use]
pub fn closest_name<'a>(name: &str, names: &[&'a str]) -> Option<&'a str> {
    let name = normalize(name);
    let edits_max = if name.len() < 6 { 1 } else { 2 };
    let distance = |known: &str| {
        let known = normalize(known);
        let suffix = known.strip_prefix(&name).unwrap_or_default();
        let is_variant = sorted_words(&known) == sorted_words(&name)
            || ["_file", "_ms", "_us", "_max"].contains(&suffix);
        if is_variant { 0 } else { strsim::damerau_levenshtein(&name, &known) }
    };
    let best = names.iter().map(|known| distance(known)).min()?;
    let mut closest = names.iter().copied().filter(|known| distance(known) == best);
    // One edit turns a very short name into an unrelated one.
    let is_close = best == 0 || best <= edits_max && name.len() > 3;
    closest.next().filter(|_| is_close && closest.next().is_none())
}

fn normalize(name: &str) -> String {
    name.to_ascii_lowercase().replace('-', "_")
}

fn sorted_words(name: &str) -> Vec<&str> {
    let mut words: Vec<&str> = name.split('_').collect();
    words.sort_unstable();
    words
}
