//! All keys with a prefix, page by page.

use std::thread;
use std::time::{Duration, Instant};

use super::calls::{Calls, wrong_answer};
use super::error::{Cause, Error, ErrorKind};
use super::value::Value;

/// The `COUNT` hint: roughly how many keys a server examines per page.
const KEYS_PER_PAGE: &str = "1000";

/// The retry delay while a server is reordering its keys.
const PAUSE: Duration = Duration::from_millis(20);

/// An iterator over keys, from [`Calls::scan`]. It stops after the first error.
#[derive(Clone, Debug)]
pub struct Scan<'a> {
    calls: Calls<'a>,
    pattern: Vec<u8>,
    /// The cursor of the next page; `None` after the last page.
    cursor: Option<Vec<u8>>,
    page: std::vec::IntoIter<Value>,
}

impl<'a> Scan<'a> {
    pub(super) fn new(calls: Calls<'a>, prefix: &[u8]) -> Scan<'a> {
        let cursor = Some(b"0".to_vec());
        Scan { calls, pattern: pattern(prefix), cursor, page: Vec::new().into_iter() }
    }

    /// Asks for the page at a cursor.
    fn fetch(&mut self, cursor: &[u8]) -> Result<(), Error> {
        let words = [b"SCAN", cursor, b"MATCH", &self.pattern, b"COUNT", KEYS_PER_PAGE.as_bytes()];
        let deadline = Instant::now() + self.calls.timeout();
        let answer = loop {
            match self.calls.command(&words) {
                Err(error) if *error.cause() == Cause::Busy && Instant::now() < deadline => {
                    thread::sleep(PAUSE);
                }
                answer => break answer?,
            }
        };
        let wrong = || wrong_answer(ErrorKind::NotApplied);
        let Value::Array(parts) = answer else { return Err(wrong()) };
        let [Value::Bytes(next), Value::Array(keys)] =
            <[Value; 2]>::try_from(parts).map_err(|_| wrong())?
        else {
            return Err(wrong());
        };
        self.cursor = (next != b"0").then_some(next);
        self.page = keys.into_iter();
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.page.next() {
                Some(Value::Bytes(key)) => return Some(Ok(key)),
                Some(_) => {
                    (self.cursor, self.page) = (None, Vec::new().into_iter());
                    return Some(Err(wrong_answer(ErrorKind::NotApplied)));
                }
                None => {}
            }
            let cursor = self.cursor.take()?;
            if let Err(error) = self.fetch(&cursor) {
                return Some(Err(error));
            }
        }
    }
}

/// Returns the glob pattern for all keys that start with `prefix`, with special characters escaped.
fn pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if b"*?[]\\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_meant_as_it_stands() {
        for (prefix, expected) in
            [("user:", "user:*"), ("", "*"), ("a*[x]?\\", "a\\*\\[x\\]\\?\\\\*")]
        {
            assert_eq!(pattern(prefix.as_bytes()), expected.as_bytes());
        }
    }
}
