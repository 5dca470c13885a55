//! Reads the arguments of a command.

use crate::{Result, shown};

/// The remaining arguments.
#[derive(Clone, Copy)]
pub struct Words<'a>(pub &'a [&'a [u8]]);

impl<'a> Words<'a> {
    /// Takes the next word in upper case.
    pub fn keyword(&mut self) -> Option<String> {
        self.0.split_off_first().map(|word| shown(word).to_ascii_uppercase())
    }

    /// Takes the next word if it is this keyword, and returns whether it is.
    pub fn takes(&mut self, keyword: &str) -> bool {
        let is_next = self.0.first().is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
        self.0 = &self.0[usize::from(is_next)..];
        is_next
    }

    /// Takes the value of an option.
    pub fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.several(option, 1).map(|words| words.0[0])
    }

    /// Like `value`, in upper case.
    pub fn choice(&mut self, option: &str) -> Result<String> {
        self.value(option).map(|word| shown(word).to_ascii_uppercase())
    }

    pub fn count(&mut self, option: &str) -> Result<usize> {
        converted(option, parse(self.value(option)?))
    }

    pub fn positive(&mut self, option: &str) -> Result<usize> {
        match self.count(option)? {
            0 => fail!("Bad arguments for {option}: Value is outside acceptable bounds"),
            count => Ok(count),
        }
    }

    pub fn number(&mut self, option: &str) -> Result<f64> {
        converted(option, number(self.value(option)?))
    }

    /// Takes a count, and that many words.
    pub fn list(&mut self, option: &str) -> Result<Words<'a>> {
        let count = self.count(option)?;
        self.several(option, count)
    }

    pub fn several(&mut self, option: &str, count: usize) -> Result<Words<'a>> {
        match self.0.split_off(..count) {
            Some(words) => Ok(Words(words)),
            None => fail!("Bad arguments for {option}: Expected an argument, but none provided"),
        }
    }

    /// Takes `AS` and a name, if they follow.
    pub fn alias(&mut self) -> Result<Option<&'a [u8]>> {
        self.takes("AS").then(|| self.value("AS")).transpose()
    }
}

pub fn converted<T>(option: &str, value: Option<T>) -> Result<T> {
    match value {
        Some(value) => Ok(value),
        None => fail!("Bad arguments for {option}: Could not convert argument to expected type"),
    }
}

pub fn parse<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// Parses a float, which may be infinite.
pub fn number(word: &[u8]) -> Option<f64> {
    parse(word.trim_ascii_start()).filter(|number: &f64| !number.is_nan())
}

/// Removes the `@` that may precede the name of a field.
pub fn property(word: &[u8]) -> &[u8] {
    word.strip_prefix(b"@").unwrap_or(word)
}

/// A position in the text of a query or an expression.
pub struct Scanner<'a> {
    pub text: &'a [u8],
    pub at: usize,
}

impl<'a> Scanner<'a> {
    /// Skips whitespace, and returns the remaining text.
    pub fn rest(&mut self) -> &'a [u8] {
        self.at = self.text.len() - self.text[self.at..].trim_ascii_start().len();
        &self.text[self.at..]
    }

    /// Takes a token in either case if it is next, and returns whether it is.
    pub fn takes(&mut self, token: &str) -> bool {
        let next = self.rest().get(..token.len());
        let is_next = next.is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    pub fn expect(&mut self, token: &str) -> Result {
        if self.takes(token) { Ok(()) } else { self.error() }
    }

    pub fn error<T>(&mut self) -> Result<T> {
        let near = self.rest().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        fail!("Syntax error at offset {} near {}", self.at, shown(near))
    }

    /// Takes the bytes that `belong` or are escaped, with their backslashes.
    pub fn span(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        loop {
            self.at += match self.text[self.at..] {
                [b'\\', _, ..] => 2,
                [byte, ..] if belongs(byte) => 1,
                _ => return &self.text[start..self.at],
            };
        }
    }

    /// Takes a word, which may be empty.
    pub fn word(&mut self) -> &'a [u8] {
        self.span(is_in_word)
    }

    /// Takes the text up to a closing quote, and that quote.
    pub fn quoted(&mut self, quote: &str) -> Result<&'a [u8]> {
        let text = self.span(|byte| byte != quote.as_bytes()[0]);
        self.expect(quote).map(|()| text)
    }

    /// Takes a decimal number, unless a word continues it.
    pub fn decimal(&mut self) -> Option<&'a [u8]> {
        let rest = self.rest();
        let digits = |from: usize| {
            let count = rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
            (count > 0).then_some(from + count)
        };
        let mut len = digits(rest.starts_with(b"-").into())?;
        for marks in [&["."][..], &["e-", "e+", "e", "E-", "E+", "E"]] {
            let mark = marks.iter().find(|mark| rest[len..].starts_with(mark.as_bytes()));
            len = mark.and_then(|mark| digits(len + mark.len())).unwrap_or(len);
        }
        rest.get(len).is_none_or(|next| !is_in_word(*next) && *next != b'\\').then(|| {
            self.at += len;
            &rest[..len]
        })
    }
}

pub fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Removes each backslash that precedes punctuation or a space.
pub fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    loop {
        let (byte, rest) = match text {
            [b'\\', next, rest @ ..] if next.is_ascii() && !next.is_ascii_alphanumeric() => {
                (next, rest)
            }
            [byte, rest @ ..] => (byte, rest),
            [] => return out,
        };
        out.push(*byte);
        text = rest;
    }
}
