//! Requests that consist of the user's commands. They are encoded once, and each request is a copy
//! with other digits.

use std::cell::RefCell;
use std::str::FromStr;

use kvorum_commands::first_key;
use kvorum_protocol::resp::{self, split_inline};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::keys::{KeyChooser, KeyFormat};

/// Stands for as many digits as it has characters, as in `redis-benchmark`.
const RANDOM: &[u8] = b"__rand_int__";
const KEY: &[u8] = b"__key__";
const DATA: &[u8] = b"__data__";

/// After these commands, a server may no longer send one RESP2 reply for each command.
const UNSUPPORTED: [&str; 9] = [
    "CLIENT REPLY",
    "HELLO 3",
    "MONITOR",
    "PSUBSCRIBE",
    "PSYNC",
    "QUIT",
    "SSUBSCRIBE",
    "SUBSCRIBE",
    "SYNC",
];

/// These commands discard the data of the server or stop it.
const DESTRUCTIVE: [&str; 5] = ["FLUSHALL", "FLUSHDB", "MCFLUSH", "SHUTDOWN", "SWAPDB"];

/// A Redis command with placeholders, in the syntax of `kvorum bench --command`.
#[derive(Clone, Debug)]
pub struct CommandTemplate {
    words: Vec<Vec<u8>>,
    /// The first key or shard channel.
    key: Option<Vec<u8>>,
    /// The argument by which the request is routed. Its numbers are those of the request's key.
    routed_by: Option<Vec<u8>>,
}

impl CommandTemplate {
    /// Returns whether `templates` end inside a transaction, whose commands would never execute.
    #[must_use]
    pub fn has_open_transaction(templates: &[CommandTemplate]) -> bool {
        templates.iter().fold(false, |is_open, template| {
            match template.words[0].to_ascii_uppercase().as_slice() {
                b"MULTI" => true,
                b"EXEC" | b"DISCARD" => false,
                _ => is_open,
            }
        })
    }
}

impl FromStr for CommandTemplate {
    type Err = String;

    fn from_str(line: &str) -> Result<CommandTemplate, String> {
        let mut args = resp::Args::new();
        split_inline(line.as_bytes(), &mut args)
            .map_err(|_| "unbalanced quotes; close each quote at the end of its argument")?;
        let words: Vec<_> = args.of(&[]).from(0).map(<[u8]>::to_vec).collect();
        let Some(first) = words.first() else {
            return Err("expected a command, such as 'INCR bench:__rand_int__'".into());
        };
        if first.ends_with(b";") {
            return Err("expected one command; repeat --command for each of several".into());
        }
        let names = [first.clone(), words[..words.len().min(2)].join(&b' ')];
        let is_named =
            |name: &&str| names.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        if let Some(name) = DESTRUCTIVE.into_iter().find(is_named) {
            return Err(format!("cannot measure {name}: it disrupts the whole server"));
        }
        if let Some(name) = words.iter().find_map(|word| unknown_placeholder(word)) {
            return Err(format!(
                "unknown placeholder __{name}__; use __rand_int__, __key__ or __data__"
            ));
        }
        let channel = words.get(1).filter(|_| is_named(&"SPUBLISH")).cloned();
        let key = first_key(args.of(&[])).map(<[u8]>::to_vec).or(channel);
        match UNSUPPORTED.into_iter().find(is_named) {
            Some(name) => Err(format!("cannot measure {name}: each command needs one RESP2 reply")),
            None => Ok(CommandTemplate { words, key, routed_by: None }),
        }
    }
}

/// Returns the first name between double underscores that is not a placeholder. A name consists of
/// letters, `_` and `-`, so `__keyspace@0__` is literal text.
fn unknown_placeholder(word: &[u8]) -> Option<String> {
    let expanded = Encoded::word(word, b"0", b"0").bytes;
    let text = String::from_utf8_lossy(&expanded);
    let is_name = |name: &&str| {
        !name.is_empty() && name.chars().all(|it| it.is_ascii_alphabetic() || "_-".contains(it))
    };
    text.rsplit_once("__")?.0.split("__").skip(1).find(is_name).map(str::to_owned)
}

/// The digits that differ between requests.
#[derive(Clone, Copy, Debug)]
enum Placeholder {
    Key,
    Random,
}

/// The encoded commands of a request.
#[derive(Debug, Default)]
struct Encoded {
    bytes: Vec<u8>,
    /// Each placeholder with the offset of its end.
    placeholders: Vec<(Placeholder, usize)>,
}

impl Encoded {
    fn new(templates: &[CommandTemplate], key: &[u8], value: &[u8]) -> Encoded {
        let mut request = Encoded::default();
        for CommandTemplate { words, routed_by, .. } in templates {
            request.bytes.extend(format!("*{}\r\n", words.len()).bytes());
            for word in words {
                let is_routed = routed_by.as_ref() == Some(word);
                let mut word = Encoded::word(word, key, value);
                if is_routed {
                    word.placeholders.iter_mut().for_each(|(kind, _)| *kind = Placeholder::Key);
                }
                request.bytes.extend(format!("${}\r\n", word.bytes.len()).bytes());
                let start = request.bytes.len();
                let moved = word.placeholders.into_iter().map(|(kind, end)| (kind, start + end));
                request.placeholders.extend(moved);
                request.bytes.extend(word.bytes);
                request.bytes.extend(b"\r\n");
            }
        }
        request
    }

    fn word(mut rest: &[u8], key: &[u8], value: &[u8]) -> Encoded {
        let expansions = [
            (RANDOM, &[b'0'; RANDOM.len()][..], Some(Placeholder::Random)),
            (KEY, key, Some(Placeholder::Key)),
            (DATA, value, None),
        ];
        let mut word = Encoded::default();
        while let Some(literal) = rest.get(..1) {
            let found = expansions.into_iter().find(|(name, ..)| rest.starts_with(name));
            let (name, bytes, placeholder) = found.unwrap_or((literal, literal, None));
            word.bytes.extend(bytes);
            word.placeholders.extend(placeholder.map(|kind| (kind, word.bytes.len())));
            rest = &rest[name.len()..];
        }
        word
    }
}

/// The name that decides the slot of a request.
#[derive(Debug)]
pub(crate) struct KeyName {
    word: Encoded,
    keys: KeyFormat,
}

impl KeyName {
    /// Makes the first key of `templates` depend only on the request's key, and returns its name.
    /// Without such a key, the name is that of GET and SET.
    pub(crate) fn bind(templates: &mut [CommandTemplate], keys: &KeyFormat) -> KeyName {
        let word = templates.iter().find_map(|it| it.key.clone());
        templates.iter_mut().for_each(|it| it.routed_by.clone_from(&word));
        let word = Encoded::word(word.as_deref().unwrap_or(KEY), keys.zero(), b"");
        KeyName { word, keys: keys.clone() }
    }

    #[inline]
    pub(crate) fn of(&mut self, key: u32) -> &[u8] {
        for (_, end) in &self.word.placeholders {
            self.keys.write(key, &mut self.word.bytes[..*end]);
        }
        &self.word.bytes
    }
}

/// Encodes the requests of a sequence of templates.
#[derive(Debug)]
pub(crate) struct Commands {
    /// One request for each value size.
    requests: Vec<Encoded>,
    keys: KeyFormat,
    numbers: RefCell<(KeyChooser, SmallRng)>,
}

impl Commands {
    pub(crate) fn new<'v>(
        templates: &[CommandTemplate],
        keys: KeyFormat,
        values: impl Iterator<Item = &'v [u8]>,
        numbers: KeyChooser,
        seed: u64,
    ) -> Commands {
        let requests = values.map(|value| Encoded::new(templates, keys.zero(), value)).collect();
        // With the seed itself, the numbers would repeat the workload's keys.
        Commands {
            requests,
            keys,
            numbers: RefCell::new((numbers, SmallRng::seed_from_u64(!seed))),
        }
    }

    /// Returns the length of the longest request.
    pub(crate) fn bytes_max(&self) -> usize {
        self.requests.iter().map(|request| request.bytes.len()).max().unwrap_or(0)
    }

    /// Appends a request with the value size at `size_index`.
    pub(crate) fn append(&self, out: &mut Vec<u8>, key: u32, size_index: usize) {
        let (request, start) = (&self.requests[size_index], out.len());
        let (numbers, rng) = &mut *self.numbers.borrow_mut();
        out.extend_from_slice(&request.bytes);
        for (placeholder, end) in &request.placeholders {
            let number = match placeholder {
                Placeholder::Key => key,
                Placeholder::Random => numbers.draw(rng),
            };
            self.keys.write(number, &mut out[..start + end]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_one_key_and_a_new_number_for_each_placeholder() {
        let lines = ["WATCH {__key__}", "HSET __key__ 'a __rand_int__:__rand_int__' __data__ ''"];
        let commands = Commands::new(
            &lines.map(|line| line.parse().unwrap()),
            KeyFormat::new(7, 1000).unwrap(),
            [&b"x"[..], b"xyz"].into_iter(),
            KeyChooser::Sequential { next: 99 },
            1,
        );
        let mut out = b">".to_vec();
        commands.append(&mut out, 42, 1);
        assert_eq!(commands.bytes_max(), out.len() - 1);
        assert_eq!(
            String::from_utf8(out).unwrap().replace("\r\n", "|"),
            ">*2|$5|WATCH|$9|{key:042}|\
             *5|$4|HSET|$7|key:042|$27|a 000000000099:000000000100|$3|xyz|$0||"
        );
    }

    #[test]
    fn other_double_underscores_are_literal() {
        for line in ["PUBLISH __keyspace@0__:__key__ a__b", "SET __key__x__rand_int__ ____"] {
            assert!(line.parse::<CommandTemplate>().is_ok(), "{line}");
        }
    }

    #[test]
    fn a_transaction_is_open_until_exec_or_discard() {
        for (names, is_open) in [
            ("PING", false),
            ("multi PING", true),
            ("MULTI PING exec", false),
            ("MULTI DISCARD", false),
            ("MULTI EXEC MULTI", true),
        ] {
            let templates: Vec<CommandTemplate> =
                names.split(' ').map(|name| name.parse().unwrap()).collect();
            assert_eq!(CommandTemplate::has_open_transaction(&templates), is_open, "{names}");
        }
    }

    #[test]
    fn invalid_templates_are_rejected_with_a_reason() {
        for (line, reason) in [
            (" ", "expected a command"),
            ("GET 'k", "unbalanced quotes"),
            ("MULTI; INCR k; EXEC", "repeat --command"),
            ("flushall async", "cannot measure FLUSHALL"),
            ("FLUSHDB", "cannot measure FLUSHDB"),
            ("SWAPDB 0 1", "cannot measure SWAPDB"),
            ("SHUTDOWN", "cannot measure SHUTDOWN"),
            ("GET k:__rand__", "__rand__; use __rand_int__, __key__ or __data__"),
            ("SET __key__ __value__", "unknown placeholder __value__"),
            ("subscribe news", "cannot measure SUBSCRIBE"),
            ("client reply off", "cannot measure CLIENT REPLY"),
        ] {
            assert!(line.parse::<CommandTemplate>().unwrap_err().contains(reason), "{line}");
        }
    }
}
