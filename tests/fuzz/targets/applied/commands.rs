//! Draws commands from the syntax that `COMMAND DOCS` returns, so that every command in the table
//! takes part.

use kvorum_commands::data_commands;
use kvorum_fuzz::cluster::Words;

use crate::choices::Choices;
use crate::templates;

const INTEGERS: &str = "0 1 2 3 -1 -2 7 8 15 16 63 64 65 255 256 1000 5000 65535 65536 -65536
    8388607 8388608 67108863 67108864 536870911 536870912 2147483647 2147483648 -2147483648
    -2147483649 4294967295 4294967296 1700000000 1700000000001 9007199254740993 9223372036854775
    9223372036854776 -9223372036854776 4611686018427387904 9223372036854775806 9223372036854775807
    9223372036854775808 -9223372036854775807 -9223372036854775808 18446744073709551615 -0 +1 01";

const DOUBLES: &str = "0.1 -1.5 1e17 1e308 -1e308 5e-324 1e4932 1e4933 1e-4951 1e99999999999 inf
    -inf nan 0x1p-1074 0x10 .5 5. 1e (1 -0.0";

const PATTERNS: &str = r"* k* k? [a-k]* [^k]1 [ [] [^ [a- \ k\ *\ *a*a*a*a*b [z-a] **?*";

/// Words that some command gives a meaning: bit fields, ACL rules, names of users and functions.
const STRINGS: &str = "a abc k1 u1 i1 u8 i64 u63 u64 i0 #1 #-1 #9223372036854775807 default user f
    lib on off nopass reset allkeys ~* ~k* %R~k1 %W~ % &* +@all -@write +get +eval -set +get|x
    +script|load ( ) (+get >p <p #0 ! 0000000000000000 e0e1f9fabfc9d4800c877a703b823ac0578ff8db
    notify-keyspace-events KEA";

/// A parsed reply. Maps are lists of alternating names and values.
pub enum Value {
    Text(String),
    List(Vec<Value>),
}

impl Value {
    /// Takes one value from the front of a reply that has only strings, integers and aggregates.
    pub fn parse(reply: &mut &str) -> Value {
        let (head, rest) = reply.split_once("\r\n").expect("a reply has whole lines");
        *reply = rest;
        let count = || head[1..].parse::<usize>().expect("a length");
        match head.as_bytes()[0] {
            b'$' => {
                *reply = &rest[count() + 2..];
                Value::Text(rest[..count()].to_owned())
            }
            b'*' | b'~' => Value::List((0..count()).map(|_| Value::parse(reply)).collect()),
            b'%' => Value::List((0..2 * count()).map(|_| Value::parse(reply)).collect()),
            _ => Value::Text(head[1..].to_owned()),
        }
    }

    pub fn text(&self) -> &str {
        if let Value::Text(text) = self { text } else { "" }
    }

    pub fn list(&self) -> &[Value] {
        if let Value::List(list) = self { list } else { &[] }
    }

    /// Returns a field of a map; an empty list if there is none.
    fn field(&self, name: &str) -> &Value {
        static NONE: Value = Value::List(Vec::new());
        let found = self.list().chunks(2).find(|pair| pair[0].text() == name);
        found.map_or(&NONE, |pair| &pair[1])
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.field("flags").list().iter().any(|it| it.text() == flag)
    }
}

/// The names and the documentation of commands and subcommands.
pub struct Commands {
    all: Vec<(&'static str, &'static Value)>,
    /// The commands that read or change the state.
    data: Vec<(&'static str, &'static Value)>,
}

impl Commands {
    pub fn new(docs: &'static Value) -> Commands {
        let named = |map: &'static Value| map.list().chunks(2).map(|it| (it[0].text(), &it[1]));
        let mut all: Vec<_> = named(docs).collect();
        all.retain(|(_, doc)| doc.field("subcommands").list().is_empty());
        all.extend(named(docs).flat_map(|(_, doc)| named(doc.field("subcommands"))));
        let is_data = |name: &str| data_commands().any(|it| name.split('|').next() == Some(it.0));
        let data: Vec<_> = all.iter().copied().filter(|(name, _)| is_data(name)).collect();
        assert!(data.len() > 50, "COMMAND DOCS was not understood");
        Commands { all, data }
    }

    /// Draws a command. Most follow their syntax; some lack a word or have one too many.
    pub fn draw(&self, choices: &mut Choices<'_>) -> Words {
        if choices.one_in(4) {
            return templates::draw(choices);
        }
        let among = if choices.one_in(8) { &self.all } else { &self.data };
        let (name, doc) = choices.pick(among);
        let mut words: Words = name.split('|').map(Into::into).collect();
        doc.field("arguments").list().iter().for_each(|it| argument(it, choices, &mut words));
        let at = 1 + choices.below(words.len());
        match choices.below(24) {
            22 if at < words.len() => drop(words.remove(at)),
            23 => words.insert(at, string(choices)),
            _ => {}
        }
        words
    }
}

fn argument(doc: &Value, choices: &mut Choices<'_>, words: &mut Words) {
    if doc.has_flag("optional") && choices.one_in(2) {
        return;
    }
    let times = if doc.has_flag("multiple") { 1 + choices.below(3) } else { 1 };
    for _ in 0..times {
        let (token, inner) = (doc.field("token").text(), doc.field("arguments").list());
        if !token.is_empty() {
            words.push(token.into());
        }
        match doc.field("type").text() {
            "pure-token" => {}
            "oneof" => argument(choices.pick(inner), choices, words),
            "block" => inner.iter().for_each(|it| argument(it, choices, words)),
            "key" => words.push(key(choices)),
            "integer" => words.push(integer(choices)),
            "double" if choices.one_in(2) => words.push(integer(choices)),
            "double" => words.push(choices.word(DOUBLES).into()),
            "pattern" => words.push(choices.word(PATTERNS).into()),
            _ => words.push(string(choices)),
        }
    }
}

pub fn key(choices: &mut Choices<'_>) -> Vec<u8> {
    match choices.below(32) {
        30 => Vec::new(),
        31 => vec![b'a'; *choices.pick(&[255, 256, 65_535])],
        number => format!("k{}", number % 4).into_bytes(),
    }
}

pub fn integer(choices: &mut Choices<'_>) -> Vec<u8> {
    match choices.below(4) {
        // Also the indexes of the first entries, which are versions and lease ids.
        0 => choices.below(12).to_string().into_bytes(),
        1 => choices.below(4).to_string().into_bytes(),
        _ => choices.word(INTEGERS).into(),
    }
}

pub fn string(choices: &mut Choices<'_>) -> Vec<u8> {
    match choices.below(12) {
        0..3 => integer(choices),
        3 => choices.word(DOUBLES).into(),
        4 => (0..choices.below(12)).map(|_| choices.byte()).collect(),
        5 => vec![choices.byte(); *choices.pick(&[0, 1, 63, 64, 300, 5000])],
        6 => b"a\r\n+b".to_vec(),
        _ => choices.word(STRINGS).into(),
    }
}
