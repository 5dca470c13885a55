//! Parses pairs in JSON arrays or multi-line objects. Pairs are streamed, so a file may be larger
//! than memory.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, ErrorKind, Read};

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;

use crate::json::pair::{Object, PAIR_BYTES_MAX, no_pair};

type Take<'a> = &'a mut dyn FnMut(u64, Object) -> bool;

/// Why reading has ended early.
pub enum Stop {
    /// The input cannot be read.
    Input(io::Error),
    /// The input is not a valid pair.
    NoPair {
        /// The line number, from 1.
        line: u64,
        /// The error message.
        what: String,
    },
    /// The callback has returned false.
    Taker,
}

/// Calls `take` with each pair and the line on which it ends, while it returns true. `line` numbers
/// the input's first line.
///
/// # Errors
/// The reason why the input was not read to its end.
pub fn read_documents(input: &mut dyn Read, line: u64, take: Take<'_>) -> Result<(), Stop> {
    let place = Place { line: Cell::new(line), bytes_left: Cell::new(PAIR_BYTES_MAX) };
    let mut json = Deserializer::from_reader(Input { input: BufReader::new(input), place: &place });
    let mut taker = Taker { place: &place, take, has_failed: false };
    let stopped = loop {
        // Either only whitespace remains, or another array or object follows.
        match json.end() {
            Ok(()) => return Ok(()),
            Err(error) if error.is_io() => break error,
            Err(_) => {}
        }
        if let Err(error) = json.deserialize_any(&mut taker) {
            break error;
        }
    };
    if taker.has_failed {
        return Err(Stop::Taker);
    }
    if stopped.is_io() {
        return Err(Stop::Input(stopped.into()));
    }
    let line = line + (stopped.line() as u64).saturating_sub(1);
    Err(Stop::NoPair { line, what: no_pair(&stopped) })
}

/// The reader's position.
struct Place {
    line: Cell<u64>,
    /// The bytes that may still be read before the current pair must be complete.
    bytes_left: Cell<usize>,
}

/// A reader that counts lines and enforces the size limit of a pair.
struct Input<'a, R> {
    input: R,
    place: &'a Place,
}

impl<R: Read> Read for Input<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(out)?;
        let Some(bytes_left) = self.place.bytes_left.get().checked_sub(read) else {
            let what = format!("an element is longer than {PAIR_BYTES_MAX} bytes");
            return Err(io::Error::new(ErrorKind::InvalidData, what));
        };
        self.place.bytes_left.set(bytes_left);
        let ends = out[..read].iter().filter(|byte| **byte == b'\n').count();
        self.place.line.set(self.place.line.get() + ends as u64);
        Ok(read)
    }
}

struct Taker<'a, 't> {
    place: &'a Place,
    take: Take<'t>,
    has_failed: bool,
}

impl Taker<'_, '_> {
    fn take<J: serde::de::Error>(&mut self, pair: Object) -> Result<(), J> {
        self.place.bytes_left.set(PAIR_BYTES_MAX);
        self.has_failed = !(self.take)(self.place.line.get(), pair);
        if self.has_failed { Err(J::custom("a pair was not stored")) } else { Ok(()) }
    }
}

impl<'de> Visitor<'de> for &mut Taker<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of pairs, or a pair")
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<(), M::Error> {
        let pair = Object::deserialize(MapAccessDeserializer::new(map))?;
        self.take(pair)
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut pairs: S) -> Result<(), S::Error> {
        while let Some(pair) = pairs.next_element()? {
            self.take(pair)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::pair::Content;

    /// The keys with their lines, and why it ended.
    fn keys(text: &str) -> (String, Option<String>) {
        let mut keys = String::new();
        let result = read_documents(&mut text.as_bytes(), 1, &mut |line, object| {
            let Object::Pair(pair) = object else { panic!("not a pair") };
            keys += &format!("{}@{line} ", pair.key.escape_ascii());
            pair.value != Content::String(b"refused".into())
        });
        let stopped = result.err().map(|stop| match stop {
            Stop::Input(error) => error.to_string(),
            Stop::NoPair { line, what } => format!("{line}: {what}"),
            Stop::Taker => "no".to_owned(),
        });
        (keys, stopped)
    }

    #[test]
    fn arrays_and_objects_over_lines_are_pairs() {
        for (text, expected) in [
            ("", ""),
            (" [ ] ", ""),
            (r#"[{"key":"a","value":"1"},{"key":"b","value":"2"}]"#, "a@1 b@1 "),
            (
                "[\n{\"key\":\"a\",\n\"value\":\"1\"\n},\n{\"key\":\"b\",\"value\":\"2\"}]",
                "a@4 b@5 ",
            ),
            (
                "{\n\"key\":\"a\",\n\"value\":\"1\"}\r\n{\"key\":\"b\",\"value\":\"2\"}\n",
                "a@3 b@4 ",
            ),
        ] {
            assert_eq!(keys(text), (expected.to_owned(), None), "{text}");
        }
    }

    #[test]
    fn what_is_no_pair_is_named_with_its_line() {
        for (text, expected, what) in [
            (
                "[{\"key\":\"a\",\"value\":\"1\"},\n{\"key\":\"b\"}]",
                "a@1 ",
                "2: expected an object such as",
            ),
            ("[{\"key\":\"a\",\"value\":\"1\"},\n", "a@1 ", "EOF"),
            ("[[\"a\",\"1\"]]", "", "1: expected an object such as"),
            ("[{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"1\"}]", "a@1 ", "2: "),
            ("[{\"key\":\"a\",\"value\":\"refused\"},{}]", "a@1 ", "no"),
            ("{\n\"a\":\"1\"}", "", "to_entries"),
        ] {
            let (keys, stopped) = keys(text);
            let stopped = stopped.expect(text);
            assert!(keys == expected && stopped.contains(what), "{text}: {keys}, {stopped}");
        }
    }
}
