//! Draws requests from the grammar in `requests.txt`, which explains its notation.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use rand::prelude::*;

use super::wire::Protocol;

const ESCAPES: [(&str, &str); 5] =
    [(r"\r", "\r"), (r"\n", "\n"), (r"\t", "\t"), (r"\0", "\0"), (r"\s", " ")];

pub struct Generator {
    rules: BTreeMap<String, Vec<String>>,
    random: StdRng,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        let later = UNIX_EPOCH.elapsed().unwrap().as_secs() + 400_000;
        let mut rules = BTreeMap::from([("unix-time".to_owned(), vec![later.to_string()])]);
        let grammar = include_str!("requests.txt");
        let unescape = |text: &str| {
            ESCAPES.iter().fold(text.trim().to_owned(), |text, (from, to)| text.replace(from, to))
        };
        for line in grammar.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (name, choices) = line.split_once(':').expect("a rule has a name");
            rules.entry(name.to_owned()).or_default().extend(choices.split('|').map(unescape));
        }
        Generator { rules, random: StdRng::seed_from_u64(seed) }
    }

    /// Returns the requests of a pipeline. The last ones read the shared items and their tokens.
    pub fn pipeline(&mut self, protocol: Protocol) -> Vec<String> {
        let (request, end) = match protocol {
            Protocol::Lines => ("<line>;", "<all-lines>"),
            Protocol::Binary => ("<packet>;", "<all-packets>"),
        };
        let pattern = request.repeat(self.random.random_range(1..20)) + end;
        self.expand(&pattern).split(';').map(str::to_owned).collect()
    }

    fn expand(&mut self, pattern: &str) -> String {
        let Some(start) = pattern.find(['<', '{']) else { return pattern.to_owned() };
        let (name, rest) = pattern[start + 1..].split_once(['>', '}']).expect("the name ends");
        let chosen = if let Ok(length) = name.parse() {
            "x".repeat(length)
        } else if pattern[start..].starts_with('<') {
            let choice = self.rules[name].choose(&mut self.random).unwrap().clone();
            self.expand(&choice)
        } else {
            let mut choices = self.rules[name].clone();
            choices.shuffle(&mut self.random);
            choices.truncate(self.random.random_range(0..=choices.len()));
            self.expand(&choices.join(" "))
        };
        format!("{}{chosen}{}", &pattern[..start], self.expand(rest))
    }
}
