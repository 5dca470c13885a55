//! Lua 5.1 pattern matching for `string.find`, `match`, `gmatch` and `gsub`, with step counting.
//!
//! Lua's own matcher can take time polynomial in the subject's length within one instruction.

/// Maximum number of captures in a pattern.
const CAPTURES_MAX: usize = 32;

/// Maximum recursion depth. The matcher recurses after each repetition or parenthesis.
const DEPTH_MAX: u32 = 500;

/// A capture, as offsets into the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capture {
    /// A substring's start and end.
    Part(usize, usize),
    /// A position capture, `()`.
    Place(usize),
    /// The start of a capture that is still open.
    Open(usize),
}

/// The reason that matching was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternError {
    /// The pattern is invalid.
    Malformed(&'static str),
    /// The step limit was reached.
    TooLong,
}

type Matched = Result<Option<usize>, PatternError>;

/// The state of matching one pattern against one subject.
pub struct Matcher<'a> {
    subject: &'a [u8],
    /// Truncated at the first NUL byte, which ends a pattern in Lua 5.1.
    pattern: &'a [u8],
    captures: [Capture; CAPTURES_MAX],
    level: usize,
    depth: u32,
    /// Remaining steps.
    pub steps: i64,
    /// Whether a `[set]` costs steps in proportion to its length, as from cluster version 3 on.
    pub counts_sets: bool,
}

/// Returns whether a pattern has no special characters before its first NUL byte.
pub fn is_plain(pattern: &[u8]) -> bool {
    !up_to_zero(pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte))
}

fn up_to_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())]
}

impl<'a> Matcher<'a> {
    /// Creates a matcher with a budget of `steps`.
    pub fn new(subject: &'a [u8], pattern: &'a [u8], steps: i64) -> Matcher<'a> {
        let (pattern, captures) = (up_to_zero(pattern), [Capture::Open(0); CAPTURES_MAX]);
        Matcher { subject, pattern, captures, level: 0, depth: 0, steps, counts_sets: false }
    }

    /// Returns whether the pattern starts with `^`, and so matches only at the start position.
    pub fn is_anchored(&self) -> bool {
        self.pattern.first() == Some(&b'^')
    }

    /// Matches the pattern, from its byte `first`, at offset `place` of the subject. Returns the
    /// end of the match.
    pub fn match_at(&mut self, place: usize, first: usize) -> Matched {
        self.level = 0;
        self.depth = 0;
        self.go(place, first)
    }

    /// Returns the captures of the last match.
    pub fn captures(&self) -> &[Capture] {
        &self.captures[..self.level]
    }

    fn at(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    /// Matches the rest of the pattern recursively. The caller undoes its captures on failure.
    fn nested(&mut self, s: usize, p: usize) -> Matched {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(PatternError::Malformed("pattern too complex"));
        }
        let matched = self.go(s, p);
        self.depth -= 1;
        matched
    }

    /// Charges two steps, because a matching step is slower than a Lua instruction.
    fn count(&mut self) -> Result<(), PatternError> {
        self.steps -= 2;
        if self.steps < 0 { Err(PatternError::TooLong) } else { Ok(()) }
    }

    fn count_set(&mut self, p: usize, end: usize) {
        if self.counts_sets {
            self.steps -= i64::try_from((end - p) / 4).expect("below the arena");
        }
    }

    fn go(&mut self, mut s: usize, mut p: usize) -> Matched {
        loop {
            self.count()?;
            match (self.at(p), self.at(p + 1)) {
                (0, _) => return Ok(Some(s)),
                (b'(', b')') => return self.open(s, p + 2, Capture::Place(s)),
                (b'(', _) => return self.open(s, p + 1, Capture::Open(s)),
                (b')', _) => return self.close(s, p + 1),
                (b'$', 0) => return Ok((s == self.subject.len()).then_some(s)),
                (b'%', b'b') => match self.balanced(s, p + 2)? {
                    Some(end) => {
                        s = end;
                        p += 4;
                    }
                    None => return Ok(None),
                },
                (b'%', b'f') => {
                    p += 2;
                    if self.at(p) != b'[' {
                        let words = "missing '[' after '%f' in pattern";
                        return Err(PatternError::Malformed(words));
                    }
                    let end = self.end_of_class(p)?;
                    self.count_set(p, end);
                    let before = if s == 0 { 0 } else { self.subject[s - 1] };
                    let here = self.subject.get(s).copied().unwrap_or(0);
                    if self.is_in_set(before, p, end - 1) || !self.is_in_set(here, p, end - 1) {
                        return Ok(None);
                    }
                    p = end;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    let Some((start, end)) = self.closed(digit)? else { return Ok(None) };
                    let part = &self.subject[start..end];
                    self.steps -= i64::try_from(part.len() / 16).expect("below the arena");
                    if !self.subject[s..].starts_with(part) {
                        return Ok(None);
                    }
                    s += part.len();
                    p += 2;
                }
                _ => {
                    let end = self.end_of_class(p)?;
                    self.count_set(p, end);
                    let matches = self.is_single(s, p, end);
                    match self.at(end) {
                        b'?' => {
                            if matches && let Some(found) = self.nested(s + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            p = end + 1;
                        }
                        b'*' => return self.most(s, p, end),
                        b'+' if matches => return self.most(s + 1, p, end),
                        b'-' => return self.fewest(s, p, end),
                        _ if !matches => return Ok(None),
                        _ => {
                            s += 1;
                            p = end;
                        }
                    }
                }
            }
        }
    }

    /// Matches a greedy repetition, backtracking until the rest of the pattern matches.
    fn most(&mut self, s: usize, p: usize, end: usize) -> Matched {
        let mut count = 0;
        while self.is_single(s + count, p, end) {
            self.count_set(p, end);
            self.count()?;
            count += 1;
        }
        for count in (0..=count).rev() {
            if let Some(found) = self.nested(s + count, end + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn fewest(&mut self, mut s: usize, p: usize, end: usize) -> Matched {
        loop {
            if let Some(found) = self.nested(s, end + 1)? {
                return Ok(Some(found));
            }
            self.count_set(p, end);
            if !self.is_single(s, p, end) {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn open(&mut self, s: usize, p: usize, capture: Capture) -> Matched {
        if self.level == CAPTURES_MAX {
            return Err(PatternError::Malformed("too many captures"));
        }
        self.captures[self.level] = capture;
        self.level += 1;
        let found = self.nested(s, p)?;
        if found.is_none() {
            self.level -= 1;
        }
        Ok(found)
    }

    fn close(&mut self, s: usize, p: usize) -> Matched {
        let mut captures = self.captures[..self.level].iter();
        let last = captures.rposition(|capture| matches!(capture, Capture::Open(_)));
        let last = last.ok_or(PatternError::Malformed("invalid pattern capture"))?;
        let Capture::Open(start) = self.captures[last] else { unreachable!("it was looked for") };
        self.captures[last] = Capture::Part(start, s);
        let found = self.nested(s, p)?;
        if found.is_none() {
            self.captures[last] = Capture::Open(start);
        }
        Ok(found)
    }

    /// Resolves a back-reference, `%1` to `%9`. A position capture never matches.
    fn closed(&self, digit: u8) -> Result<Option<(usize, usize)>, PatternError> {
        let number = usize::from(digit).wrapping_sub(usize::from(b'1'));
        match self.captures().get(number) {
            Some(Capture::Part(start, end)) => Ok(Some((*start, *end))),
            Some(Capture::Place(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(PatternError::Malformed("invalid capture index")),
        }
    }

    fn balanced(&mut self, s: usize, p: usize) -> Matched {
        let (open, close) = (self.at(p), self.at(p + 1));
        if open == 0 || close == 0 {
            return Err(PatternError::Malformed("unbalanced pattern"));
        }
        if self.subject.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for at in s + 1..self.subject.len() {
            self.count()?;
            let byte = self.subject[at];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Returns the end of the single character, `%x` or `[set]` at `p`.
    fn end_of_class(&self, p: usize) -> Result<usize, PatternError> {
        let mut end = p + 1;
        match self.at(p) {
            b'%' if self.at(end) == 0 => {
                Err(PatternError::Malformed("malformed pattern (ends with '%')"))
            }
            b'%' => Ok(end + 1),
            b'[' => {
                if self.at(end) == b'^' {
                    end += 1;
                }
                loop {
                    let byte = self.at(end);
                    if byte == 0 {
                        return Err(PatternError::Malformed("malformed pattern (missing ']')"));
                    }
                    end += if byte == b'%' && self.at(end + 1) != 0 { 2 } else { 1 };
                    if self.at(end) == b']' {
                        return Ok(end + 1);
                    }
                }
            }
            _ => Ok(end),
        }
    }

    fn is_single(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(&byte) = self.subject.get(s) else { return false };
        match self.at(p) {
            b'.' => true,
            b'%' => is_in_class(byte, self.at(p + 1)),
            b'[' => self.is_in_set(byte, p, end - 1),
            other => byte == other,
        }
    }

    /// `p` and `end` are the offsets of the set's opening and closing brackets.
    fn is_in_set(&self, byte: u8, mut p: usize, end: usize) -> bool {
        let is_negated = self.at(p + 1) == b'^';
        p += usize::from(is_negated) + 1;
        while p < end {
            let first = self.at(p);
            let is_found = if first == b'%' {
                p += 1;
                is_in_class(byte, self.at(p))
            } else if self.at(p + 1) == b'-' && p + 2 < end {
                p += 2;
                (first..=self.at(p)).contains(&byte)
            } else {
                byte == first
            };
            if is_found {
                return !is_negated;
            }
            p += 1;
        }
        is_negated
    }
}

fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == class,
    };
    is_in != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(subject: &str, pattern: &str) -> Option<(usize, usize)> {
        let mut matcher = Matcher::new(subject.as_bytes(), pattern.as_bytes(), 1_000_000);
        let first = usize::from(matcher.is_anchored());
        let places = if first == 1 { 0..=0 } else { 0..=subject.len() };
        places.into_iter().find_map(|at| {
            matcher.match_at(at, first).expect("it is a pattern").map(|end| (at, end))
        })
    }

    #[test]
    fn patterns_match_the_expected_text() {
        for (subject, pattern, expected) in [
            ("hello world", "o w", Some((4, 7))),
            ("hello", "^l", None),
            ("hello", "l+", Some((2, 4))),
            ("hello", "l-o", Some((2, 5))),
            ("key = value", "(%w+)%s*=%s*(%w+)", Some((0, 11))),
            ("f(a(b)c)d", "%b()", Some((1, 8))),
            ("THE (quick) fox", "%f[%a]%a+%f[%A]", Some((0, 3))),
            ("abab", "(ab)%1", Some((0, 4))),
            ("x]y", "[]]", Some((1, 2))),
            ("a-b", "[a%-]+", Some((0, 2))),
            ("a^b", "[b^]", Some((1, 2))),
            ("", "a*$", Some((0, 0))),
            ("aaa", "a?a?a?a?b?$", Some((0, 3))),
        ] {
            assert_eq!(found(subject, pattern), expected, "{pattern} in {subject}");
        }
    }

    #[test]
    fn excessive_backtracking_is_aborted() {
        let subject = vec![b'a'; 10_000];
        let mut matcher = Matcher::new(&subject, b".-.-.-.-b", 100_000);
        assert_eq!(matcher.match_at(0, 0), Err(PatternError::TooLong));
        let deep = b"a?".repeat(2 * DEPTH_MAX as usize);
        let mut matcher = Matcher::new(&subject, &deep, 100_000);
        std::assert_matches!(matcher.match_at(0, 0), Err(PatternError::Malformed(_)));
    }
}
