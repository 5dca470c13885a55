//! Parses a path.

use kvorum_protocol::limits::{JSON_FILTER_DEPTH_MAX, JSON_PATH_BYTES_MAX, JSON_PATH_STEPS_MAX};

use super::{Filter, Operand, Operator, Path, Step};
use crate::parse::{Document, put_string};
use crate::{Error, Result};

const _: () = assert!(
    JSON_PATH_BYTES_MAX == 65_536 && JSON_PATH_STEPS_MAX == 256 && JSON_FILTER_DEPTH_MAX == 8,
    "the errors name the limits"
);

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::AtMost),
    (">=", Operator::AtLeast),
    ("=~", Operator::Matches),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

impl Path {
    /// Parses untrusted text.
    ///
    /// # Errors
    /// It is malformed, or exceeds a limit.
    pub fn parse(text: &[u8]) -> Result<Path> {
        let has_dollar = matches!(text, b"$" | [b'$', b'.' | b'[', ..]);
        let mut parser = Parser { text, at: has_dollar.into(), depth: 0, outer_steps: 0 };
        let first = match text {
            b"." | b"$" => return Ok(Path { steps: Vec::new(), has_dollar, depth: 0 }),
            _ if text.len() > JSON_PATH_BYTES_MAX => return parser.fail("over 65536 bytes"),
            _ if str::from_utf8(text).is_err() => return parser.fail("invalid UTF-8"),
            _ if has_dollar || text.starts_with(b".") => Vec::new(),
            _ => vec![parser.step()?],
        };
        let steps = parser.steps(first)?;
        match parser.rest() {
            [] => Ok(Path { steps, has_dollar, depth: 0 }),
            _ => parser.fail("expected `.` or `[`"),
        }
    }
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    /// The open filters and parentheses, and the steps that lead to them. Selection recurses for
    /// each.
    depth: usize,
    outer_steps: usize,
}

impl<'a> Parser<'a> {
    fn fail<T>(&self, what: &'static str) -> Result<T> {
        Err(Error::Path(what, self.at))
    }

    /// Skips spaces, and returns the remaining text.
    fn rest(&mut self) -> &'a [u8] {
        self.at = self.text.len() - self.text[self.at..].trim_ascii_start().len();
        &self.text[self.at..]
    }

    #[inline]
    fn takes(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn take_while(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.rest();
        let len = rest.iter().take_while(|byte| belongs(**byte)).count();
        self.at += len;
        &rest[..len]
    }

    fn steps(&mut self, mut steps: Vec<Step>) -> Result<Vec<Step>> {
        let outer_steps = self.outer_steps;
        loop {
            if self.takes("..") {
                steps.push(Step::Descendants);
            } else if !self.takes(".") && !self.rest().starts_with(b"[") {
                self.outer_steps = outer_steps;
                return Ok(steps);
            }
            self.outer_steps = outer_steps + steps.len();
            if self.outer_steps >= JSON_PATH_STEPS_MAX {
                return self.fail("over 256 steps");
            }
            steps.push(self.step()?);
        }
    }

    fn step(&mut self) -> Result<Step> {
        if self.takes("[") {
            let step = self.bracketed()?;
            return if self.takes("]") { Ok(step) } else { self.fail("expected `]`") };
        }
        if self.takes("*") {
            return Ok(Step::Children);
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || !byte.is_ascii();
        match self.take_while(|byte| is_plain(byte) || b"_-$:#%^/+~`;{}".contains(&byte)) {
            [] => self.fail("expected a name or `*`"),
            name => Ok(Step::Name([b"\"", name, b"\""].concat())),
        }
    }

    fn bracketed(&mut self) -> Result<Step> {
        if self.takes("*") {
            return Ok(Step::Children);
        }
        if self.takes("?") {
            return self.filter().map(Step::Filter);
        }
        let (at, start) = (self.at, self.integer()?.unwrap_or(0));
        if self.takes(":") {
            let end = self.integer()?.unwrap_or(i64::MAX);
            let step = if self.takes(":") { self.integer()?.unwrap_or(1) } else { 1 };
            return match usize::try_from(step) {
                Ok(step @ 1..) => Ok(Step::Slice { start, end, step }),
                _ => self.fail("expected a positive step"),
            };
        }
        self.at = at;
        self.list(",", Step::Union, |parser| match parser.integer()? {
            Some(index) => Ok(Step::Index(index)),
            None => parser.string().map(Step::Name),
        })
    }

    /// Parses one item, or combines several.
    fn list<T>(
        &mut self,
        separator: &str,
        combine: fn(Vec<T>) -> T,
        item: fn(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (mut items, mut last) = (Vec::new(), item(self)?);
        while self.takes(separator) {
            items.push(std::mem::replace(&mut last, item(self)?));
        }
        if items.is_empty() {
            return Ok(last);
        }
        items.push(last);
        Ok(combine(items))
    }

    fn integer(&mut self) -> Result<Option<i64>> {
        let digits = self.take_while(|byte| byte == b'-' || byte.is_ascii_digit());
        match str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()) {
            None if !digits.is_empty() => self.fail("invalid index"),
            number => Ok(number),
        }
    }

    /// Returns the canonical text of a quoted string. A backslash escapes only itself and the
    /// quote, so a regular expression needs no further ones.
    fn string(&mut self) -> Result<Vec<u8>> {
        let &[quote @ (b'"' | b'\''), ..] = self.rest() else {
            return self.fail("expected an index, a quoted name, `*` or `?`");
        };
        let (mut bytes, mut text) = (Vec::new(), Vec::new());
        loop {
            self.at += 1;
            match self.text[self.at..] {
                [] => return self.fail("expected a closing quote"),
                [byte, ..] if byte == quote => break,
                [b'\\', next, ..] if next == quote || next == b'\\' => self.at += 1,
                _ => {}
            }
            bytes.push(self.text[self.at]);
        }
        self.at += 1;
        put_string(&bytes, &mut text);
        Ok(text)
    }

    fn filter(&mut self) -> Result<Filter> {
        self.depth += 1;
        if self.depth > JSON_FILTER_DEPTH_MAX {
            return self.fail("over 8 nested filters");
        }
        let filter = self.list("||", Filter::Any, |it| it.list("&&", Filter::All, Self::condition));
        self.depth -= 1;
        filter
    }

    fn condition(&mut self) -> Result<Filter> {
        if self.takes("(") {
            let filter = self.filter()?;
            return if self.takes(")") { Ok(filter) } else { self.fail("expected `)`") };
        }
        let left = self.operand()?;
        Ok(match OPERATORS.into_iter().find(|(token, _)| self.takes(token)) {
            Some((_, operator)) => Filter::Compare(left, operator, self.operand()?),
            None => Filter::Exists(left),
        })
    }

    fn operand(&mut self) -> Result<Operand> {
        if self.takes("@") {
            return self.steps(Vec::new()).map(Operand::Current);
        }
        if self.takes("$") {
            return self.steps(Vec::new()).map(Operand::Root);
        }
        if let [b'"' | b'\'', ..] = self.rest() {
            return self.string().map(Operand::Literal);
        }
        let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        match Document::parse(&word.to_ascii_lowercase()) {
            Ok(literal) => Ok(Operand::Literal(literal.text)),
            Err(_) => self.fail("expected `@`, `$` or a literal"),
        }
    }
}
