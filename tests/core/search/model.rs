//! Draws documents and searches, and answers those by a scan that shares no code with the engine.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_collections::{CollectionRef, Kind};
use kvorum_core::state::State;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

pub const FIELDS: [(&str, &str); 5] = [
    ("t", "TEXT"),
    ("g", "TAG SEPARATOR , INDEXEMPTY INDEXMISSING SORTABLE UNF"),
    ("n", "NUMERIC"),
    ("p", "GEO"),
    ("v", "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"),
];

/// The stem of each is the word without a final `s`.
const WORDS: [&str; 7] = ["cat", "cats", "cut", "dog", "dogs", "red", "reed"];

/// Each pattern, and the words that it matches.
const PATTERNS: [(&str, &[&str]); 6] = [
    ("ca*", &["cat", "cats"]),
    ("*ed", &["red", "reed"]),
    ("*og*", &["dog", "dogs"]),
    ("w'c?t'", &["cat", "cut"]),
    ("%rid%", &["red"]),
    ("%%cuts%%", &["cat", "cats", "cut"]),
];

/// The parameter `$v`.
const PROBE: [f32; 2] = [2.0, 0.5];

pub fn pick<T: Copy>(all: &[T], rng: &mut SmallRng) -> T {
    all[rng.random_range(0..all.len())]
}

/// The tests use only floats whose bytes are ASCII.
fn blob(vector: [f32; 2]) -> String {
    String::from_utf8(vector.map(f32::to_le_bytes).concat()).unwrap()
}

/// Rare tags leave the dictionary, so that their ids are used again.
fn tag(rng: &mut SmallRng) -> String {
    let rare = format!("r{}", rng.random_range(0..300));
    pick(&["ab", "Ab", "abc", "x", "", &rare, &rare], rng).into()
}

/// Returns the value of a field in a hash.
pub fn flat(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(_) => blob(serde_json::from_value(value.clone()).unwrap()),
        number => number.to_string(),
    }
}

pub fn value(field: &str, rng: &mut SmallRng) -> Value {
    match field {
        "t" => json!([(); 4].map(|()| pick(&WORDS, rng))[rng.random_range(0..4)..].join(" ")),
        "g" => json!([tag(rng), tag(rng)][rng.random_range(0..2)..].join(",")),
        "n" if rng.random_bool(0.03) => json!("invalid"),
        "n" => json!(rng.random_range(-20..20)),
        "p" => json!(format!("5,{}", rng.random_range(-5..5))),
        _ => json!([(); 2].map(|()| pick(&[0.0, 0.5, 0.75, 2.0, 3.0, 8.0], rng))),
    }
}

pub struct Document {
    version: u64,
    key: String,
    fields: BTreeMap<String, String>,
}

impl Document {
    fn parts(&self, field: &str, separator: char) -> impl Iterator<Item = &str> {
        self.fields.get(field).into_iter().flat_map(move |it| it.split(separator))
    }

    /// Returns a number, or the latitude of a point.
    fn number(&self, field: &str) -> Option<i32> {
        self.parts(field, ',').last()?.parse().ok()
    }

    fn distance(&self) -> Option<f32> {
        let elements = self.fields.get("v")?.as_bytes().as_chunks().0.iter().zip(PROBE);
        Some(elements.map(|(own, other)| (f32::from_le_bytes(*own) - other).powi(2)).sum())
    }
}

/// Returns the valid documents of the index, from the oldest to the newest.
pub fn scan(state: &State, kind: Kind) -> Vec<Document> {
    let (mut all, text) = (Vec::new(), |bytes: &[u8]| String::from_utf8(bytes.into()).unwrap());
    state.store.database(state.metadata.db_index(0)).each(|item| {
        let fields = match (item.collection(), item.collection().and_then(|it| it.hash())) {
            (_, Some(hash)) if kind == Kind::Hash => {
                hash.iter().map(|it| (text(it.name), text(it.value))).collect()
            }
            (Some(CollectionRef::Packed(Kind::Json, json)), _) if kind == Kind::Json => {
                let members: serde_json::Map<_, _> = serde_json::from_slice(json).unwrap();
                members.into_iter().map(|(name, value)| (name, flat(&value))).collect()
            }
            _ => return,
        };
        all.push(Document { version: item.version().0, key: text(item.key()), fields });
    });
    all.retain(|it| it.key.starts_with("d:") && it.parts("n", ',').all(|it| it != "invalid"));
    all.sort_by_cached_key(|it| (it.version, it.key.clone()));
    all
}

type Clause = (String, Box<dyn Fn(&Document) -> bool>);

fn clause(text: String, test: impl Fn(&Document) -> bool + 'static) -> Clause {
    (text, Box::new(test))
}

/// Words are not stemmed within a negation.
fn query(depth: usize, stems: bool, rng: &mut SmallRng) -> Clause {
    let operator = rng.random_range(0..8);
    if depth == 0 || operator > 4 {
        return leaf(stems, rng);
    }
    let ((left, one), (right, other)) =
        (query(depth - 1, stems && operator != 0, rng), query(depth - 1, stems, rng));
    match operator {
        0 => clause(format!("-({left})"), move |it| !one(it)),
        1 => clause(format!("({left}) ~({right})"), one),
        2 => clause(format!("({left}) ({right})"), move |it| one(it) && other(it)),
        _ => clause(format!("({left})|({right})"), move |it| one(it) || other(it)),
    }
}

fn leaf(stems: bool, rng: &mut SmallRng) -> Clause {
    let (word, next, tag) = (pick(&WORDS, rng), pick(&WORDS, rng), tag(rng));
    let ((pattern, matches), bound) = (pick(&PATTERNS, rng), rng.random_range(-20..20));
    let (slop, is_ordered) = (rng.random_range(0..2), rng.random_bool(0.5));
    let is_word = move |it: &str| {
        it == word || stems && it.trim_end_matches('s') == word.trim_end_matches('s')
    };
    match rng.random_range(0..17) {
        0 => clause(format!("@t:{word}"), move |it| it.parts("t", ' ').any(is_word)),
        1 => clause(pattern.into(), |it| it.parts("t", ' ').any(|it| matches.contains(&it))),
        2 => clause(format!("\"{word} {next}\""), move |it| {
            it.parts("t", ' ').zip(it.parts("t", ' ').skip(1)).any(|pair| pair == (word, next))
        }),
        3 => clause(
            format!("({word} {pattern})=>{{$slop:{slop};$inorder:{is_ordered}}}"),
            move |it| {
                let all = || it.parts("t", ' ').enumerate();
                all().filter(|first| is_word(first.1)).any(|(first, _)| {
                    let is_near =
                        |at: usize| at.abs_diff(first) <= slop + 1 && (at > first || !is_ordered);
                    all().any(|(at, word)| is_near(at) && matches.contains(&word))
                })
            },
        ),
        4 | 5 => clause(format!("@g:{{\"{tag}\"}}"), move |it| {
            it.parts("g", ',').any(|it| it.eq_ignore_ascii_case(&tag))
        }),
        6 => clause("@g:{r1*|x}".into(), |it| {
            it.parts("g", ',').any(|it| it.starts_with("r1") || it == "x")
        }),
        7 => clause("ismissing(@g)".into(), |it| !it.fields.contains_key("g")),
        8 => clause(format!("@n:[({bound} 15]"), move |it| {
            it.number("n").is_some_and(|it| it > bound && it <= 15)
        }),
        9 => clause(format!("@n<{bound}"), move |it| it.number("n").is_some_and(|it| it < bound)),
        10 => clause(format!("@n!={bound}"), move |it| it.number("n") != Some(bound)),
        // A degree has 111 km.
        11 => clause(format!("@p:[5 {} 250 km]", bound / 4), move |it| {
            it.number("p").is_some_and(|it| it.abs_diff(bound / 4) <= 2)
        }),
        12 => {
            clause("@v:[VECTOR_RANGE 4 $v]".into(), |it| it.distance().is_some_and(|it| it <= 4.0))
        }
        13..16 => {
            let rare = Vec::from_iter((200..300).map(|number| format!("r{number}"))).join("|");
            clause(format!("@g:{{{rare}}}"), |it| {
                it.parts("g", ',').any(|it| it.len() == 4 && it.starts_with("r2"))
            })
        }
        _ => clause("*".into(), |_| true),
    }
}

#[derive(Clone, Copy)]
enum Form {
    ByNumber,
    ByTagDescending,
    ByText,
    /// All scores are 0.
    ByScore,
    Nearest(usize),
    Grouped,
    Computed,
    Sorted,
}

pub struct Request {
    query: Clause,
    form: Form,
    offset: usize,
    count: usize,
}

impl Request {
    pub fn draw(rng: &mut SmallRng) -> Request {
        use Form::*;
        let nearest = Nearest(pick(&[1, 10, 300], rng));
        Request {
            query: query(3, true, rng),
            form: pick(
                &[ByNumber, ByTagDescending, ByText, ByScore, nearest, Grouped, Computed, Sorted],
                rng,
            ),
            offset: pick(&[0, 0, 3, 40], rng),
            count: pick(&[0, 1, 10, 10, 200, 10_000], rng),
        }
    }

    pub fn line(&self) -> String {
        let Request { query: (query, _), form, offset, count } = self;
        let start = match form {
            Form::ByNumber => format!("SEARCH i `{query}` RETURN 1 t SORTBY n"),
            Form::ByTagDescending => format!("SEARCH i `{query}` RETURN 1 t SORTBY g DESC"),
            Form::ByText => format!("SEARCH i `{query}` RETURN 1 t SORTBY t"),
            Form::ByScore => format!("SEARCH i `({query})=>{{$weight:0}}` RETURN 1 t"),
            Form::Nearest(k) => {
                format!("SEARCH i `({query})=>[KNN {k} @v $v AS d]` RETURN 1 t SORTBY d")
            }
            Form::Grouped => format!(
                "AGGREGATE i `{query}` FILTER exists(@p) GROUPBY 1 @p REDUCE COUNT 0 AS c \
                 REDUCE SUM 1 @n AS s REDUCE COUNT_DISTINCT 1 @t AS d SORTBY 1 @p"
            ),
            Form::Computed => {
                format!("AGGREGATE i `{query}` LOAD 1 __key APPLY @n*2 AS n FILTER @n>0")
            }
            Form::Sorted => {
                format!(
                    "AGGREGATE i `{query}` LOAD 1 __key APPLY @n*2 AS n FILTER @n>0 SORTBY 1 @n"
                )
            }
        };
        format!("FT.{start} LIMIT {offset} {count} DIALECT 2 PARAMS 2 v `{}`", blob(PROBE))
    }

    /// Returns the compact reply in RESP2.
    pub fn answer(&self, all: &[Document]) -> String {
        let mut found = Vec::from_iter(all.iter().filter(|it| self.query.1(it)));
        match self.form {
            Form::ByNumber => found.sort_by_cached_key(|it| it.number("n").unwrap_or(i32::MAX)),
            Form::ByTagDescending => {
                found.sort_by_cached_key(|it| it.fields.get("g"));
                found.reverse();
            }
            Form::ByText => found.sort_by_cached_key(|it| it.fields.get("t").map_or("~", |it| it)),
            Form::ByScore => {}
            Form::Nearest(count) => {
                found.retain(|it| it.distance().is_some());
                found.sort_by_cached_key(|it| it.distance().map(f32::to_bits));
                found.truncate(count);
            }
            Form::Grouped => {
                found.retain(|it| it.fields.contains_key("p"));
                found.sort_by_cached_key(|it| &it.fields["p"]);
                let groups = found.chunk_by(|one, other| one.fields["p"] == other.fields["p"]);
                return self.reply(1, groups.map(group_row).collect());
            }
            Form::Computed | Form::Sorted => {
                if let Form::Sorted = self.form {
                    found.sort_by_cached_key(|it| it.number("n"));
                }
                let row = |it: &Document| {
                    Some(format!(
                        "*4 __key {} n {}",
                        it.key,
                        2 * it.number("n").filter(|it| *it > 0)?
                    ))
                };
                return self.reply(1, found.into_iter().filter_map(row).collect());
            }
        }
        let row = |it: &Document| match it.fields.get("t") {
            Some(text) => format!("{} *2 t {text}", it.key),
            None => format!("{} *0", it.key),
        };
        self.reply(2, found.into_iter().map(row).collect())
    }

    fn reply(&self, width: usize, rows: Vec<String>) -> String {
        let page = rows.iter().skip(self.offset).take(self.count);
        let head = format!("*{} :{}", 1 + width * page.len(), rows.len());
        page.fold(head, |reply, row| reply + " " + row)
    }
}

fn group_row(group: &[&Document]) -> String {
    let sum: i32 = group.iter().filter_map(|it| it.number("n")).sum();
    let texts = BTreeSet::from_iter(group.iter().filter_map(|it| it.fields.get("t")));
    format!("*8 p {} c {} s {sum} d {}", group[0].fields["p"], group.len(), texts.len())
}
