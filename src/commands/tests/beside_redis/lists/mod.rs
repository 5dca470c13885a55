//! Lists, sorted sets, the blocking commands and `SORT`.

mod direct;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::draw::{self, Command};
use crate::redis::Redis;
use crate::{Hooks, SEQUENCES, compare_with, difference, number, words};

const ITEMS: &[&str] = &["a", "b", "1", "", "c", "01", "-5", "1.5", "\0\r\n\u{ff}", "m64", "*-1"];

const RANKS: &[&str] = &[
    "0",
    "-1",
    "1",
    "2",
    "-2",
    "5",
    "-5",
    "127",
    "128",
    "-128",
    "-129",
    "1000",
    "-1000",
    "9223372036854775807",
    "-9223372036854775807",
    "9223372036854775808",
    "x",
    "",
];

const SCORES: &[&str] = &[
    "0",
    "1",
    "2",
    "-1.5",
    "0.1",
    "3e3",
    "inf",
    "-inf",
    "+inf",
    "-0",
    "1.7976931348623157e308",
    "-1.7976931348623157e308",
    "5e-324",
    "9007199254740993",
    "0x10",
    "1e400",
    "1e-400",
    "nan",
    " 1",
    "x",
    "",
];

const LEX_BOUNDS: &[&str] =
    &["-", "+", "[a", "(b", "(a", "[b", "[", "(", "[m2", "(m64", "[\u{ff}", "a", "+a", ""];

/// Valid ones, and those that Redis 7.0 and 8 reject alike.
const TIMEOUTS: &[&str] = &["0", "1", "0.01", "1e3", "-0.0001", "-1", "0x1", "x", "", "nan", " 1"];

/// Draws the placeholders of these commands.
pub fn drawn(word: &str, random: &mut SmallRng) -> Option<Vec<u8>> {
    let list = match word {
        // Around the longest element of a packed collection, and far beyond.
        "<item>" if random.random_ratio(1, 24) => {
            return Some(vec![b'x'; *[64, 65, 64 << 10].choose(random)?]);
        }
        "<score-bound>" => {
            let prefix: &[u8] = if random.random_ratio(1, 3) { b"(" } else { b"" };
            return Some([prefix, &drawn("<z-score>", random)?].concat());
        }
        "<item>" => ITEMS,
        "<rank>" => RANKS,
        "<z-score>" => SCORES,
        "<lex-bound>" => LEX_BOUNDS,
        "<timeout>" => TIMEOUTS,
        "<side>" => &["LEFT", "RIGHT", "left", "Right", "MIN"],
        "<extreme>" => &["MIN", "MAX", "min", "Max", "LEFT"],
        "<sortable>" => &["l", "s", "z", "l", "w_1", "h_1", "absent"],
        _ => return None,
    };
    let most = if random.random_bool(0.6) { list.len().min(4) } else { list.len() };
    Some(list[..most].choose(random)?.as_bytes().to_vec())
}

/// Returns a command that adds a few elements, or about as many as a packed collection can hold.
fn filled(start: &str, random: &mut SmallRng, score: fn(&mut SmallRng) -> Option<i32>) -> Command {
    let mut command = words(start);
    for at in 0..*[1, 2, 3, 5, 8, 127, 128, 129, 400].choose(random).unwrap() {
        command.extend(score(random).map(|score| (f64::from(score) / 2.0).to_string().into()));
        let is_common = at < 8 || random.random_ratio(1, 8) && start.starts_with("RPUSH");
        command.push(if is_common {
            drawn("<item>", random).unwrap()
        } else {
            format!("m{at}").into()
        });
    }
    command
}

fn list(key: &str, random: &mut SmallRng) -> Command {
    filled(&format!("RPUSH {key}"), random, |_| None)
}

fn sorted_set(key: &str, random: &mut SmallRng) -> Command {
    filled(&format!("ZADD {key}"), random, |random| Some(random.random_range(-4..8)))
}

/// Rewrites the scores in a reply, which Redis 7.0 prints with 17 digits and sometimes as -0.
fn with_plain_scores(_: &[Vec<u8>], reply: Vec<u8>) -> Vec<u8> {
    let mut lines: Vec<Vec<u8>> = Vec::new();
    for line in reply.split_inclusive(|byte| *byte == b'\n') {
        let text = str::from_utf8(line).unwrap_or_default().trim_end();
        let Ok(score) = text.trim_start_matches(',').parse::<f64>() else {
            lines.push(line.to_vec());
            continue;
        };
        // The length of a bulk string changes with its digits.
        let kind = if lines
            .pop_if(|last| last.starts_with(b"$") && last[1] != b'-' && !text.starts_with(','))
            .is_some()
        {
            '$'
        } else {
            ','
        };
        lines.push(format!("{kind}{:e}\r\n", score + 0.0).into());
    }
    lines.concat()
}

/// Commands that leave a third key absent or give it some type.
const OTHERS: &[&str] = &["SET c v", "RPUSH c a", "ZADD c 1 a", "SADD c a b 1", "DEL c"];

const SORTED_SETS: Hooks = Hooks {
    set_up: |random| {
        vec![sorted_set("a", random), sorted_set("b", random), draw::command(OTHERS, random)]
    },
    normalize: with_plain_scores,
};

mod slow {
    use super::*;

    #[test]
    fn lists() {
        let patterns = [
            "LPUSH <key> <item> [<item>]*",
            "RPUSH <key> <item> [<item>]*",
            "LPUSHX <key> <item> [<item>]",
            "RPUSHX <key> <item> [<item>]",
            "LPOP <key> [<rank>]",
            "RPOP <key> [<rank>]",
            "LLEN <key>",
            "LRANGE <key> <rank> <rank>",
            "LRANGE <key> <integer> <integer>",
            "LRANGE <key> 0 -1",
            "LRANGE <key> 0 -1",
            "LINDEX <key> <rank>",
            "LSET <key> <rank> <item>",
            "LINSERT <key> BEFORE <item> <item>",
            "LINSERT <key> AFTER <item> <item>",
            "LREM <key> <rank> <item>",
            "LTRIM <key> <rank> <rank>",
            "LPOS <key> <item> [RANK <rank>|COUNT <rank>|MAXLEN <rank>]*",
            "LPOS <key> <item> [RANK <small>] COUNT <small> [MAXLEN <small>]",
            "LMOVE <key> <key> <side> <side>",
            "RPOPLPUSH <key> <key>",
            "LMPOP 2 <key> <key> <side> [COUNT <rank>]",
            "LMPOP <integer> <key> [<key>] <side> [COUNT <rank>]*",
            "EXPIRETIME <key>",
            "TYPE <key>",
        ];
        let set_up = |random: &mut SmallRng| {
            let expire = words("EXPIREAT a 4000000000");
            vec![list("a", random), list("b", random), expire, draw::command(OTHERS, random)]
        };
        compare_with("lists", &patterns, Hooks { set_up, ..Hooks::NONE });
    }

    #[test]
    fn sorted_sets() {
        let patterns = [
            "ZADD <key> <z-score> <item> [<z-score> <item>]*",
            "ZADD <key> [NX|XX] [GT|LT] [CH] <z-score> <item> [<z-score> <item>]*",
            "ZADD <key> [NX|XX|GT|LT|CH|INCR]* <z-score> <item> [<z-score> <item>]",
            "ZADD <key> [NX|XX|GT|LT] INCR <z-score> <item>",
            "ZINCRBY <key> <z-score> <item>",
            "ZREM <key> <item> [<item>]*",
            "ZSCORE <key> <item>",
            "ZMSCORE <key> <item> [<item>]*",
            "ZCARD <key>",
            "ZPOPMIN <key> [<rank>]",
            "ZPOPMAX <key> [<rank>]",
            "ZMPOP 2 <key> <key> <extreme> [COUNT <rank>]",
            "ZMPOP <integer> <key> [<key>] <extreme> [COUNT <rank>]*",
            "ZRANGE <key> 0 -1 WITHSCORES",
            "ZRANGE <key> 0 -1 WITHSCORES",
            "ZRANK <key> <item>",
            "ZREVRANK <key> <item>",
        ];
        // Redis 7.0 lacks `WITHSCORE`, so it calls a wrong fourth word an arity error.
        let normalize =
            |command: &[Vec<u8>], reply| match command[0].to_ascii_uppercase().ends_with(b"RANK") {
                true if command.len() == 4 => Vec::new(),
                _ => with_plain_scores(command, reply),
            };
        compare_with("sorted sets", &patterns, Hooks { normalize, ..SORTED_SETS });
    }

    #[test]
    fn ranges_of_ranks_and_scores() {
        let patterns = [
            "ZRANGE <key> <rank> <rank> [REV] [WITHSCORES]",
            "ZRANGE <key> <integer> <integer> [REV|WITHSCORES|BYSCORE|BYLEX|LIMIT <rank> <rank>]*",
            "ZRANGE <key> <score-bound> <score-bound> BYSCORE [REV] [LIMIT <rank> <rank>] \
             [WITHSCORES]",
            "ZRANGE <key> -inf inf BYSCORE LIMIT <rank> <rank>",
            "ZRANGE <key> inf -inf BYSCORE REV LIMIT <rank> <rank>",
            "ZREVRANGE <key> <rank> <rank> [WITHSCORES|WITHSCORES|REV|LIMIT <rank> <rank>]",
            "ZRANGEBYSCORE <key> <score-bound> <score-bound> [WITHSCORES|LIMIT <rank> <rank>]*",
            "ZREVRANGEBYSCORE <key> <score-bound> <score-bound> [WITHSCORES|LIMIT <rank> <rank>]*",
            "ZRANGESTORE <key> <key> <rank> <rank> [REV|REV|WITHSCORES]",
            "ZRANGESTORE <key> <key> <score-bound> <score-bound> BYSCORE [REV] [LIMIT \
             <rank> <rank>]",
            "ZCOUNT <key> <score-bound> <score-bound>",
            "ZREMRANGEBYRANK <key> <rank> <rank>",
            "ZREMRANGEBYSCORE <key> <score-bound> <score-bound>",
            "ZADD <key> <z-score> <item>",
            "ZRANGE <key> 0 -1 WITHSCORES",
        ];
        compare_with("ranges", &patterns, SORTED_SETS);
    }

    /// All scores are equal, because the result is otherwise unspecified.
    #[test]
    fn lexicographical_ranges() {
        let patterns = [
            "ZRANGE <key> <lex-bound> <lex-bound> BYLEX [REV] [LIMIT <rank> <rank>|WITHSCORES]",
            "ZRANGEBYLEX <key> <lex-bound> <lex-bound> [LIMIT <rank> <rank>|WITHSCORES]",
            "ZREVRANGEBYLEX <key> <lex-bound> <lex-bound> [LIMIT <rank> <rank>]",
            "ZRANGESTORE <key> <key> <lex-bound> <lex-bound> BYLEX [REV] [LIMIT <rank> <rank>]",
            "ZLEXCOUNT <key> <lex-bound> <lex-bound>",
            "ZREMRANGEBYLEX <key> <lex-bound> <lex-bound>",
            "ZRANGE <key> 0 -1",
        ];
        let set_up = |random: &mut SmallRng| {
            let [a, b] = ["ZADD a", "ZADD b"].map(|start| filled(start, random, |_| Some(0)));
            vec![a, b, words("SET c v")]
        };
        compare_with("lexicographical ranges", &patterns, Hooks { set_up, ..SORTED_SETS });
    }

    #[test]
    fn unions_intersections_and_differences() {
        let options = "[WEIGHTS <z-score> <z-score>] [AGGREGATE SUM|AGGREGATE MIN|AGGREGATE MAX]";
        let mut patterns = Vec::new();
        for name in ["ZUNION", "ZINTER", "ZDIFF"] {
            patterns.extend([
                format!("{name} 2 <key> <key> {options} WITHSCORES"),
                format!("{name} 3 <key> <key> <key> [WITHSCORES]"),
                format!("{name} <integer> <key> [<key>|WEIGHTS <z-score>|AGGREGATE|LIMIT 1]*"),
                format!("{name}STORE <key> 2 <key> <key> {options}"),
                format!("{name}STORE <key> <small> <key> [<key>|WITHSCORES]"),
            ]);
        }
        let mut patterns: Vec<&str> = patterns.iter().map(String::as_str).collect();
        patterns.extend([
            "ZINTERCARD 2 <key> <key> [LIMIT <rank>]*",
            "ZINTERCARD <small> <key> [<key>|LIMIT|WITHSCORES|WEIGHTS 1]*",
            "ZADD <key> <z-score> <item>",
            "ZRANGE <key> 0 -1 WITHSCORES",
            "ZRANGE <key> 0 -1 WITHSCORES",
        ]);
        compare_with("unions, intersections and differences", &patterns, SORTED_SETS);
    }

    /// Each command runs in a transaction, where Redis does not block either.
    #[test]
    fn blocking_commands() {
        let patterns = [
            "BLPOP <key> [<key>]* <timeout>",
            "BRPOP <key> [<key>]* <timeout>",
            "BLMOVE <key> <key> <side> <side> <timeout>",
            "BRPOPLPUSH <key> <key> <timeout>",
            "BLMPOP <timeout> 2 <key> <key> <side> [COUNT <rank>]",
            "BLMPOP <timeout> <integer> <key> <side>",
            "BZPOPMIN <key> [<key>]* <timeout>",
            "BZPOPMAX <key> [<key>]* <timeout>",
            "BZMPOP <timeout> 2 <key> <key> <extreme> [COUNT <rank>]",
            "LRANGE <key> 0 -1",
            "ZRANGE <key> 0 -1 WITHSCORES",
        ];
        // A huge timeout overflows in Redis 7.0, which then calls it negative. Redis 8 does not.
        let normalize = |command: &[Vec<u8>], reply: Vec<u8>| match &reply[..] {
            b"*1\r\n-ERR timeout is out of range\r\n" => {
                b"*1\r\n-ERR timeout is negative\r\n".into()
            }
            _ => with_plain_scores(command, reply),
        };
        let (mut redis, hooks) = (Redis::start(), Hooks { normalize, ..Hooks::NONE });
        for seed in 0..number("BESIDE_REDIS_SEQUENCES").unwrap_or(SEQUENCES) {
            let random = &mut SmallRng::seed_from_u64(seed);
            let mut sequence = vec![list("a", random), sorted_set("b", random)];
            for _ in 0..8 {
                sequence.extend([words("MULTI"), draw::command(&patterns, random), words("EXEC")]);
            }
            let version = if seed % 2 == 0 { "3" } else { "2" };
            if let Some(found) = difference(&mut redis, version, &sequence, hooks) {
                let shown: Vec<String> =
                    sequence.iter().map(|command| crate::shown(command)).collect();
                panic!("seed {seed}, RESP{version}:\n{}\n{found}", shown.join("\n"));
            }
        }
    }

    /// The elements are in the same order in every locale, and no two have the same weight in
    /// `t_*`: Redis leaves the order of those open.
    #[test]
    fn sort() {
        let patterns = [
            "SORT <sortable> [ASC|DESC|ALPHA|LIMIT <rank> <rank>]*",
            "SORT_RO <sortable> [DESC] [ALPHA] [GET #|GET w_*|GET h_*->f|GET h_*->|GET x|STORE d]*",
            "SORT <sortable> [BY w_*|BY h_*->f|BY t_*|BY h_*] [DESC] [LIMIT <small> <small>] \
             [GET w_*]",
            "SORT <sortable> BY t_* ALPHA [DESC] [STORE d]",
            "SORT <sortable> BY nosort [DESC] [LIMIT <rank> <rank>] [GET #|GET w_*]* [STORE d]",
            "SORT <sortable> [ALPHA] [GET #|GET w_*|GET h_*->f]* STORE d",
            "LRANGE d 0 -1",
            "LRANGE d 0 -1",
        ];
        let set_up = |random: &mut SmallRng| {
            let mut elements = vec!["1", "2", "10", "01", "7", "1e1", "300", ""];
            elements.extend(random.random_ratio(1, 4).then_some("abc"));
            let mut commands = Vec::new();
            for (at, element) in elements.iter().enumerate() {
                let weight = ["1", "-2.5", "1e3", "0", "-0", "inf", ""].choose(random).unwrap();
                commands.push(format!("SET t_{element} t{}", at * 7 % 10));
                commands.push(match random.random_range(0..3) {
                    0 => format!("SET w_{element} {weight}"),
                    1 => format!("HSET h_{element} f {weight}"),
                    _ => format!("SET h_{element}-> {weight}"),
                });
            }
            for start in ["RPUSH l", "SADD s", "ZADD z"] {
                let mut command = start.to_owned();
                for at in 0..*[2, 6, 6, 140].choose(random).unwrap() {
                    let score =
                        if start == "ZADD z" { format!(" {}", at % 3) } else { String::new() };
                    command = format!("{command}{score} {}", elements.choose(random).unwrap());
                }
                commands.push(command);
            }
            commands.iter().map(|command| words(command)).collect()
        };
        // A set that is not sorted has no defined order, unless it is stored.
        let normalize = |command: &[Vec<u8>], reply: Vec<u8>| {
            let is_unsorted =
                |pair: &[Vec<u8>]| pair[0].eq_ignore_ascii_case(b"BY") && !pair[1].contains(&b'*');
            match command.windows(2).any(is_unsorted) && command[1] == b"s" {
                true => reply.into_iter().take_while(|byte| *byte != b'\n').collect(),
                false => reply,
            }
        };
        compare_with("sorts", &patterns, Hooks { set_up, normalize });
    }
}
