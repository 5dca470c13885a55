//! Reversible escaping of bytes onto one line. The `text` module lists the escapes.

use std::fmt;

/// Displays bytes on one line, reversibly escaped.
pub struct Escaped<'a>(pub &'a [u8]);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(f, self.0)
    }
}

/// Avoids per-byte formatting, because values of many megabytes are escaped on the event loop.
pub(super) fn write_escaped(out: &mut impl fmt::Write, bytes: &[u8]) -> fmt::Result {
    for chunk in bytes.utf8_chunks() {
        let text = chunk.valid();
        let mut plain_from = 0;
        for (at, character) in text.char_indices() {
            if character != '\\' && !character.is_control() {
                continue;
            }
            let after = at + character.len_utf8();
            out.write_str(&text[plain_from..at])?;
            match character {
                '\n' => out.write_str("\\n")?,
                '\r' => out.write_str("\\r")?,
                '\\' => out.write_str("\\\\")?,
                _ => write_hex(out, &text.as_bytes()[at..after])?,
            }
            plain_from = after;
        }
        out.write_str(&text[plain_from..])?;
        write_hex(out, chunk.invalid())?;
    }
    Ok(())
}

/// Appends a key as one word of a line: spaces, line ends and backslashes are escaped.
pub(super) fn put_word(out: &mut Vec<u8>, key: &[u8]) {
    for byte in key {
        match byte {
            b' ' | b'\n' | b'\r' | b'\\' => {
                write_hex(&mut super::reply::Appender(out), &[*byte])
                    .expect("writing to a Vec cannot fail");
            }
            plain => out.push(*plain),
        }
    }
}

/// Puts the bytes of such a word into `out`; `None` when a backslash begins no `\xNN`.
pub(super) fn read_word(word: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut rest = word;
    while let Some(at) = memchr::memchr(b'\\', rest) {
        out.extend_from_slice(&rest[..at]);
        let (&[_, b'x', high, low], after) = rest[at..].split_first_chunk()? else { return None };
        let digit = |digit: u8| char::from(digit).to_digit(16).and_then(|n| u8::try_from(n).ok());
        out.push(digit(high)? << 4 | digit(low)?);
        rest = after;
    }
    out.extend_from_slice(rest);
    Some(())
}

fn write_hex(out: &mut impl fmt::Write, bytes: &[u8]) -> fmt::Result {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for byte in bytes {
        out.write_str("\\x")?;
        out.write_char(char::from(DIGITS[usize::from(byte >> 4)]))?;
        out.write_char(char::from(DIGITS[usize::from(byte & 15)]))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escaped_key_is_one_word_and_round_trips() {
        let key: Vec<u8> = (0..=255).collect();
        let mut word = Vec::new();
        put_word(&mut word, &key);
        assert!(!word.contains(&b' ') && !word.contains(&b'\n') && !word.contains(&b'\r'));
        let mut back = Vec::new();
        assert_eq!((read_word(&word, &mut back), back), (Some(()), key));
        for word in [&b"a\\"[..], b"\\x", b"\\x2", b"\\n", b"\\xg0"] {
            assert_eq!(read_word(word, &mut Vec::new()), None, "{}", word.escape_ascii());
        }
    }
}
