//! A JSON tokenizer that matches `cjson`, including its error messages.

/// A JSON token.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    /// The bytes between the quotes. Escapes are validated but not decoded.
    String(&'a [u8]),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    /// Invalid input, with the error message.
    Wrong(&'static str),
}

impl Token<'_> {
    /// Returns the token's name in error messages.
    pub fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Wrong(words) => words,
        }
    }
}

/// A cursor over a JSON document.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub text: &'a [u8],
    /// Offset of the next unread byte.
    pub at: usize,
    /// Whether to accept non-standard numbers, such as infinity and hexadecimal.
    pub takes_odd_numbers: bool,
}

impl<'a> Reader<'a> {
    /// Returns the next token and its offset.
    pub fn next(&mut self) -> (Token<'a>, usize) {
        let rest = &self.text[self.at..];
        let spaces = rest.iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.at += spaces;
        let (start, rest) = (self.at, &rest[spaces..]);
        let Some(&first) = rest.first() else { return (Token::End, start) };
        let one = |token| (token, 1);
        let (token, length) = match first {
            b'{' => one(Token::ObjectBegin),
            b'}' => one(Token::ObjectEnd),
            b'[' => one(Token::ArrayBegin),
            b']' => one(Token::ArrayEnd),
            b':' => one(Token::Colon),
            b',' => one(Token::Comma),
            b'"' => match string(&rest[1..]) {
                Ok(string) => (Token::String(string), string.len() + 2),
                Err((words, at)) => return (Token::Wrong(words), start + 1 + at),
            },
            b'-' | b'0'..=b'9' if !self.takes_odd_numbers && is_odd(rest) => {
                one(Token::Wrong("invalid number"))
            }
            b'-' | b'0'..=b'9' => number(rest),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            _ if self.takes_odd_numbers && is_odd(rest) => number(rest),
            _ => one(Token::Wrong("invalid token")),
        };
        self.at += length;
        (token, start)
    }
}

/// Returns the bytes before the closing quote, or an error message and its offset.
fn string(rest: &[u8]) -> Result<&[u8], (&'static str, usize)> {
    let mut at = 0;
    loop {
        match rest.get(at) {
            None => return Err(("unexpected end of string", at)),
            Some(b'"') => return Ok(&rest[..at]),
            Some(b'\\') => {
                let wrong = match rest.get(at + 1) {
                    Some(b'u') => "invalid unicode escape code",
                    _ => "invalid escape code",
                };
                at += escaped(&rest[at..]).ok_or((wrong, at))?.1;
            }
            Some(_) => at += 1,
        }
    }
}

/// Decodes an escape sequence into its character and its length.
fn escaped(rest: &[u8]) -> Option<(char, usize)> {
    let character = match rest.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => char::from(*byte),
        b'b' => '\u{8}',
        b't' => '\t',
        b'n' => '\n',
        b'f' => '\u{c}',
        b'r' => '\r',
        b'u' => return unicode(rest),
        _ => return None,
    };
    Some((character, 2))
}

fn unicode(rest: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = rest.get(at..at + 4).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        u32::from_str_radix(std::str::from_utf8(digits?).ok()?, 16).ok()
    };
    let first = unit(2)?;
    if !(0xd800..0xe000).contains(&first) {
        return Some((char::from_u32(first)?, 6));
    }
    // A UTF-16 surrogate pair.
    let second = unit(8).filter(|_| rest[6..].starts_with(b"\\u"))?;
    if first >= 0xdc00 || !(0xdc00..0xe000).contains(&second) {
        return None;
    }
    Some((char::from_u32(0x1_0000 + ((first & 0x3ff) << 10 | second & 0x3ff))?, 12))
}

/// Appends a string token with its escapes decoded.
pub fn unescape(mut string: &[u8], out: &mut Vec<u8>) {
    while let Some(at) = memchr::memchr(b'\\', string) {
        out.extend_from_slice(&string[..at]);
        let (character, length) = escaped(&string[at..]).expect("the reader has looked at it");
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        string = &string[at + length..];
    }
    out.extend_from_slice(string);
}

/// Returns whether the input starts with a number that C accepts and JSON does not.
fn is_odd(rest: &[u8]) -> bool {
    if rest[0] == b'+' {
        return true;
    }
    let digits = rest.strip_prefix(b"-").unwrap_or(rest);
    match digits {
        [b'0', next, ..] => next.is_ascii_digit() || matches!(next, b'x' | b'X'),
        [b'i' | b'I', b'n' | b'N', b'f' | b'F', ..] => true,
        [b'n' | b'N', b'a' | b'A', b'n' | b'N', ..] => true,
        _ => false,
    }
}

/// Parses the longest numeric prefix, like `strtod`.
fn number(rest: &[u8]) -> (Token<'static>, usize) {
    let sign = usize::from(matches!(rest[0], b'-' | b'+'));
    let (magnitude, length) = magnitude(&rest[sign..]);
    if length == 0 {
        return (Token::Wrong("invalid number"), 1);
    }
    (Token::Number(if rest[0] == b'-' { -magnitude } else { magnitude }), sign + length)
}

fn magnitude(rest: &[u8]) -> (f64, usize) {
    let is_word =
        |word: &[u8]| rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    if is_word(b"infinity") || is_word(b"inf") {
        return (f64::INFINITY, if is_word(b"infinity") { 8 } else { 3 });
    }
    if is_word(b"nan") {
        return (f64::NAN, 3);
    }
    let digits = |at: usize| rest[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if is_word(b"0x") && rest.get(2).is_some_and(u8::is_ascii_hexdigit) {
        let digits = rest[2..].iter().map_while(|byte| char::from(*byte).to_digit(16));
        let length = 2 + digits.clone().count();
        return (digits.fold(0.0, |number, digit| number * 16.0 + f64::from(digit)), length);
    }
    let whole = digits(0);
    let mut end = whole;
    if rest.get(end) == Some(&b'.') {
        let decimals = digits(end + 1);
        if whole + decimals == 0 {
            return (0.0, 0);
        }
        end += 1 + decimals;
    }
    if end > 0 && matches!(rest.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(rest.get(end + 1), Some(b'-' | b'+')));
        let exponent = if rest.len() > end + sign { digits(end + 1 + sign) } else { 0 };
        end += if exponent > 0 { 1 + sign + exponent } else { 0 };
    }
    let text = std::str::from_utf8(&rest[..end]).expect("digits are ASCII");
    (text.parse().unwrap_or(0.0), end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_terminates_on_any_input() {
        let texts: [&[u8]; 9] = [
            br#"{"a": [1, -2.5e3, true], "b": null}"#,
            b"\"\\u00e9\\ud83d\\ude00\"",
            b"\"\\ud83d",
            b"1e",
            b"-",
            b"0x",
            b"1.",
            b".5",
            b"inf nan -infinity +1 1e+ 1e-",
        ];
        for text in texts {
            for length in 0..=text.len() {
                let mut reader = Reader { text: &text[..length], at: 0, takes_odd_numbers: true };
                let tokens = std::iter::from_fn(|| {
                    let (token, _) = reader.next();
                    let is_over = matches!(token, Token::End | Token::Wrong(_));
                    (!is_over).then_some(token)
                });
                assert!(tokens.take(100).count() < 100);
            }
        }
    }

    #[test]
    fn escapes_are_decoded() {
        let mut out = Vec::new();
        unescape(br#"a\n\"\/\u00e9\ud83d\ude00"#, &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), "a\n\"/é😀");
    }
}
