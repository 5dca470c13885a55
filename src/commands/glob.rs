//! Redis's glob patterns: `*`, `?`, `[a-c]`, `[^x]`, and `\` before a byte that stands for itself.

/// Whether `pattern` matches all of `text`. Takes time proportional to the product of the lengths
/// at most, whatever the pattern.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_by(pattern, text, |byte| byte)
}

/// Like `matches`, but ignores ASCII case.
pub(crate) fn matches_ignore_case(pattern: &[u8], text: &[u8]) -> bool {
    matches_by(pattern, text, |byte| byte.to_ascii_lowercase())
}

/// Whether two patterns agree up to the first special character of either.
pub(crate) fn may_overlap(one: &[u8], other: &[u8]) -> bool {
    let is_literal = |byte: &u8| !b"*?[\\".contains(byte);
    let pairs = one.iter().zip(other);
    pairs
        .take_while(|(one, other)| is_literal(one) && is_literal(other))
        .all(|(one, other)| one == other)
}

/// Like `matches`, but compares bytes after applying `fold`.
fn matches_by(pattern: &[u8], text: &[u8], fold: fn(u8) -> u8) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    // The pattern after the last star, and the text that the star has not consumed yet.
    // Backtracking only to the last star avoids exponential time.
    let mut star = None;
    loop {
        if let Some(after) = pattern.strip_prefix(b"*") {
            if after.is_empty() {
                return true;
            }
            pattern = after;
            star = Some((after, text));
            continue;
        }
        if let Some((&byte, rest)) = text.split_first() {
            if let Some(after) = take_one(pattern, byte, fold) {
                pattern = after;
                text = rest;
                continue;
            }
        } else if pattern.is_empty() {
            return true;
        }
        let Some((after, [_, rest @ ..])) = star else {
            return false;
        };
        star = Some((after, rest));
        pattern = after;
        text = rest;
    }
}

/// Returns the rest of `pattern` if its first element matches `byte`.
fn take_one(pattern: &[u8], byte: u8, fold: fn(u8) -> u8) -> Option<&[u8]> {
    let is = |other: &u8| fold(*other) == fold(byte);
    match pattern {
        [b'?', after @ ..] => Some(after),
        [b'[', class @ ..] => take_class(class, byte, fold),
        [b'\\', escaped, after @ ..] => is(escaped).then_some(after),
        [literal, after @ ..] => is(literal).then_some(after),
        [] => None,
    }
}

/// `class` starts after the `[`. An unclosed class ends with the pattern, as in Redis.
fn take_class(class: &[u8], byte: u8, fold: fn(u8) -> u8) -> Option<&[u8]> {
    let (negated, mut class) = match class {
        [b'^', class @ ..] => (true, class),
        _ => (false, class),
    };
    let mut found = false;
    loop {
        let (low, high);
        (low, high, class) = match class {
            [b']', after @ ..] => return (found != negated).then_some(after),
            [b'\\', escaped, rest @ ..] => (*escaped, *escaped, rest),
            [low, b'-', high, rest @ ..] => (*low, *high, rest),
            [single, rest @ ..] => (*single, *single, rest),
            [] => return (found != negated).then_some(class),
        };
        let (low, high) = (fold(low), fold(high));
        found |= (low.min(high)..=low.max(high)).contains(&fold(byte));
    }
}

#[cfg(test)]
mod tests {
    use super::matches_ignore_case;

    #[test]
    fn patterns_match_as_in_redis() {
        let table: [(&str, &str, bool); 22] = [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("**", "abc", true),
            ("a*c", "abbbc", true),
            ("a*c", "abbbcd", false),
            ("*b*", "abc", true),
            ("?", "", false),
            ("a?c", "abc", true),
            ("SAVE", "save", true),
            ("save", "SAVE", true),
            ("[a-c]x", "bx", true),
            ("[c-a]x", "bx", true),
            ("[a-c]x", "dx", false),
            ("[^a]x", "bx", true),
            ("[^a]x", "ax", false),
            ("[\\]]", "]", true),
            ("[a", "a", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("max*policy", "maxmemory-policy", true),
            ("*append*sync", "appendfsync", true),
        ];
        for (pattern, text, expected) in table {
            let matched = matches_ignore_case(pattern.as_bytes(), text.as_bytes());
            assert_eq!(matched, expected, "{pattern} {text}");
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = [&b"a*".repeat(200)[..], b"b"].concat();
        assert!(!matches_ignore_case(&pattern, &b"a".repeat(10_000)));
    }
}
