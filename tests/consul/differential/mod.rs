//! Sends the same requests to kvorum and to Consul 1.7.3, and compares the responses.
//!
//! `KVORUM_CONSUL_SEEDS` sets the number of random sequences.
//!
//! # Intended differences
//!
//! `cases.txt` lists these cases with both statuses, `requests.txt` avoids them, or [`pair`]
//! ignores them.
//!
//! | case | Consul 1.7.3 | kvorum | reason |
//! |---|---|---|---|
//! | bad input | also 200, 409 or 500 | 400, in other words | Clients retry a 500. |
//! | unknown id of a service or check | 200 or 500 | 404 | As in later releases. |
//! | session id that is no UUID | 500 | an unknown id | No such session exists. |
//! | unknown field, any `Meta` name | 400 | accepted | Newer clients send more. |
//! | weight 0, empty `tag` | 400; no match | ignored | Clients send unset fields. |
//! | empty field | absent or `null` | `""`, `[]`, `{}` | Each field has one type. |
//! | `//`, `..` or `%` in a key | 301 or 400 | literal | Redis clients create such keys. |
//! | key that is not UTF-8 | accepted | 400 | JSON cannot return it. |
//! | `LockIndex` after a plain write | 0 | kept | It counts acquisitions. |
//! | result of an unchanged `set` | an unused index | the version | A `cas` can use it. |
//! | `get-or-empty`, `get-tree` of all | 409 | served | They need no special case. |
//! | metadata of a reading transaction | also in the body | headers | Clients read the headers. |
//! | session TTL | from 10 s, doubled | from 1 s | Locks pass on in time. |
//! | `LockDelay` over 60 s | returned as sent | 60 s | Both apply at most 60 s. |
//! | `Checks` of a session | not returned | as `NodeChecks` | Older clients read it. |
//! | `DeregisterCriticalServiceAfter` | from 1 minute | from 3 intervals, if any | It is exact. |
//! | service `consul` | the servers | absent | Members are not nodes. |
//! | names of nodes, ids | ignore case | exact | They are keys of records. |
//! | indexes in the catalog | one for each record | one a request | A request is one entry. |
//! | `ServiceTags` of a check | may be outdated | current | They are not copied. |
//! | order with `passing`, and of tags | arbitrary | sorted | All members agree. |
//! | `replace-existing-checks` | ends maintenance | keeps it | A restart must not end it. |
//! | `filter` on `catalog/services` | ignored | applied | As in later releases. |
//! | unknown selector, no element | 500 | `[]` | Filters run on the JSON. |
//! | `matches`, catalog transactions | served | 400 | Not supported. |
//! | `agent/health`, `node-services` | served | 404 | Not supported. |
//! | Connect, queries, events, namespaces | served | 400, 501, no fields | Not supported. |

mod pair;

use std::collections::BTreeMap;

use pair::Pair;
use rand::prelude::*;

/// The number of draws from each main rule, for one seed.
const STEPS: usize = 400;

fn lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The rules in `requests.txt`, which explains their notation.
struct Grammar(BTreeMap<&'static str, Vec<&'static str>>);

impl Grammar {
    fn load() -> Grammar {
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        for line in lines(include_str!("requests.txt")) {
            let (name, choices) = line.split_once(':').expect("a rule has a name");
            rules.entry(name).or_default().extend(choices.split('|').map(str::trim));
        }
        Grammar(rules)
    }

    fn expand(&self, pattern: &str, random: &mut StdRng) -> String {
        let Some((start, rest)) = pattern.split_once('<') else { return pattern.to_owned() };
        let (name, rest) = rest.split_once('>').expect("the name ends");
        let choice = match name.ends_with('?') && random.random() {
            true => "",
            false => self.0[name.trim_end_matches('?')].choose(random).unwrap(),
        };
        format!("{start}{}{}", self.expand(choice, random), self.expand(rest, random))
    }
}

mod programs {
    use super::*;

    #[test]
    fn random_requests_get_the_responses_of_consul() {
        let seeds = std::env::var("KVORUM_CONSUL_SEEDS").map_or(1, |count| count.parse().unwrap());
        let grammar = Grammar::load();
        for seed in 0..seeds {
            let Some(mut pair) = Pair::start() else { return };
            let mut random = StdRng::seed_from_u64(seed);
            for rule in ["<agent>", "<catalog>", "<keys>"].iter().flat_map(|rule| [rule; STEPS]) {
                for request in grammar.expand(rule, &mut random).split(';') {
                    println!("seed {seed}: {request}");
                    let [consul, kvorum] = pair.send(request);
                    let is_unknown_id = request.starts_with("PUT agent/")
                        && kvorum.status == 404
                        && (consul.status != 200 || request.contains("deregister"));
                    if !is_unknown_id {
                        kvorum.assert_matches(&consul);
                    }
                }
            }
        }
    }

    #[test]
    fn bad_and_unusual_requests_get_the_listed_statuses() {
        let Some(mut pair) = Pair::start() else { return };
        for line in lines(include_str!("cases.txt")) {
            println!("{line}");
            let (statuses, request) = line.split_once(' ').unwrap();
            let expected: [&str; 2] = statuses.split_once('/').map_or([statuses; 2], Into::into);
            let [consul, kvorum] = pair.send(request.trim_start());
            assert_eq!(
                [&consul, &kvorum].map(|it| it.status.to_string()),
                expected,
                "{}",
                kvorum.body
            );
            if matches!(statuses, "200" | "409") {
                kvorum.assert_matches(&consul);
            }
        }
    }
}
