use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_4, Rules};

use super::*;

fn canonical(text: &str) -> String {
    let parsed = Document::parse(text.as_bytes());
    parsed.map_or_else(|error| error.to_string(), |it| String::from_utf8(it.text).unwrap())
}

fn select<'a>(document: &'a str, path: &str) -> Result<Vec<Match<'a>>> {
    let root = Json::new(document.as_bytes());
    Path::parse(path.as_bytes())?.select(
        root,
        Rules::of(NEWEST),
        &mut Work::default(),
        &mut |_, _, _| Ok(false),
    )
}

/// Snapshots and the state hash contain these bytes.
#[test]
fn numbers_keep_their_text_on_every_target() {
    for pair in "1.0=1.0 1.50=1.5 1E2=100.0 -0=-0.0 1e15=1000000000000000.0 1e16=1e16 1e-5=0.00001 \
                 0.000001=1e-6 1e308=1e308 4.9e-324=5e-324 1e-999=0.0 0.1000000000000000055=0.1 \
                 9007199254740993.0=9007199254740992.0 18446744073709551615=18446744073709551615 \
                 18446744073709551616=1.8446744073709552e19 1e23=1e23 \
                 -9223372036854775809=-9.223372036854776e18 \
                 2.2250738585072011e-308=2.225073858507201e-308"
        .split(' ')
    {
        let (text, expected) = pair.split_once('=').unwrap();
        assert_eq!((canonical(text), canonical(expected)), (expected.into(), expected.into()));
    }
}

#[test]
fn a_copied_number_has_the_text_of_a_converted_one() {
    for seed in 1..50_000_u64 {
        let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let part = |digits: u64| (random >> digits) % 10_u64.pow(digits.try_into().unwrap());
        let text = format!("{}.{:02$}", part(seed % 11), part(seed % 13), (seed % 9) as usize);
        assert_eq!(canonical(&text), canonical(&format!("{text}e0")));
    }
}

#[test]
fn strings_and_members_become_canonical() {
    assert_eq!(canonical(r#" "\u00e9\/\ud83d\ude00\u000A\u001F\u0022" "#), r#""é/😀\n\u001f\"""#);
    assert_eq!(
        canonical(r#"{ "a": 1, "b": [ ], "\u0061": {"a":2,"a":3} }"#),
        r#"{"a":{"a":3},"b":[]}"#
    );
    let members = |numbers: std::ops::Range<u32>| {
        format!(
            "{{{}}}",
            Vec::from_iter(numbers.map(|it| format!(r#""{}":{it}"#, it % 50))).join(",")
        )
    };
    assert_eq!(canonical(&members(0..100)), members(50..100));
}

#[test]
fn invalid_text_is_rejected_with_its_place() {
    assert_eq!(canonical("[1,\n ]"), "expected value at line 2 column 2");
    for text in [
        "",
        "1 2",
        "01",
        "1.",
        "-",
        "1e999",
        "\"\\ud800\"",
        "\"\t\"",
        "\"a",
        "\"\\",
        "{1:2}",
        "[1}",
    ] {
        assert!(matches!(Document::parse(text.as_bytes()), Err(Error::Syntax(..))), "{text}");
    }
    assert_eq!(Document::parse(b"\"\xff\""), Err(Error::Syntax("invalid UTF-8", 1, 2)));
}

#[test]
fn removals_may_repeat_nest_and_touch() {
    let document = r#"{"a":[1,2,3],"b":{"a":","},"c":0}"#;
    for (path, expected, count) in [
        ("$..*", "{}", 3),
        ("$..a", r#"{"b":{},"c":0}"#, 2),
        ("$.a[2,0,0]", r#"{"a":[2],"b":{"a":","},"c":0}"#, 2),
        ("$['c','b']", r#"{"a":[1,2,3]}"#, 2),
    ] {
        let mut edits = Edits::new(Json::new(document.as_bytes()));
        select(document, path).unwrap().iter().for_each(|it| edits.remove(it.name, it.value));
        assert_eq!(edits.finish(), Ok((expected.into(), count)), "{path}");
    }
}

#[test]
fn a_container_ends_at_its_bracket_at_any_offset() {
    for tail in [r#""]}""#, r#""\"]""#, r#""\\""#, r#"{"[":[[],{}]}"#, r#""é""#] {
        for (padding, count) in (0..130).flat_map(|padding| [(padding, 1), (padding, 30)]) {
            let inner = format!(r#"["{}",{}]"#, "[".repeat(padding), vec![tail; count].join(","));
            let outer = format!("[{inner},{inner}]");
            let children = Json::new(outer.as_bytes()).children().map(Json::text);
            assert!(children.eq([inner.as_bytes(); 2]), "{inner}");
        }
    }
}

#[test]
fn a_filter_holds_for_any_match_of_its_operands() {
    let document = r#"[{"id":1,"t":["a"]},{"id":2,"t":["a","b"]},{"id":3,"t":["c","b"]},{"id":4}]"#;
    for (path, new, old) in [
        ("$[?(@.t[*]=='a')].id", "1 2", "1"),
        ("$[?(@.t[*]!='a')].id", "3 4", "2 3 4"),
        ("$[?(@.t[*]>'a')].id", "2 3", ""),
        ("$[?(@.t[*])].id", "1 2 3", "1"),
        ("$[?(@.t[*]==$[2].t[*])].id", "2 3", ""),
        ("$..[?(@>=4)]", "4", "4 4"),
    ] {
        let (path, root) = (Path::parse(path.as_bytes()).unwrap(), Json::new(document.as_bytes()));
        let found = [NEWEST, RELEASE_0_1_4].map(|version| {
            let (rules, work) = (Rules::of(version), &mut Work::default());
            let matches = path.select(root, rules, work, &mut |_, _, _| Ok(false)).unwrap();
            Vec::from_iter(matches.iter().map(|it| it.value.text())).join(&b' ')
        });
        assert_eq!(found, [new, old].map(str::as_bytes));
    }
}

/// Returns a value of about `bytes` bytes.
fn random_value(next: &mut impl FnMut(usize) -> usize, bytes: usize) -> String {
    match next(4) {
        _ if bytes < 8 => next(1000).to_string(),
        0 => format!(r#""{}""#, r#"],\""#.repeat(bytes / 4)),
        kind => {
            let count = 1 + next(bytes / 4).min(next(300));
            let list = random_list(next, count, bytes / count, kind == 1);
            if kind == 1 { format!("{{{list}}}") } else { format!("[{list}]") }
        }
    }
}

fn random_list(
    next: &mut impl FnMut(usize) -> usize,
    count: usize,
    bytes_each: usize,
    has_names: bool,
) -> String {
    let member = |_| {
        let name = if has_names { format!(r#""{}":"#, next(1 << 50)) } else { String::new() };
        let bytes =
            if next(count) == 0 { bytes_each * count / 2 } else { next(bytes_each / 2 + 1) };
        name + &random_value(next, bytes)
    };
    Vec::from_iter((0..count).map(member)).join(",")
}

#[test]
fn an_outline_follows_the_text_through_splices() {
    for seed in 1..4_u64 {
        let mut state = seed;
        let next = &mut |end: usize| {
            state = kvorum_protocol::hash::mix(state, 0x9e37_79b9_7f4a_7c15).wrapping_add(seed);
            usize::try_from(state).unwrap() % end
        };
        let mut base = format!("{{{}}}", random_list(next, 100, 300, true)).into_bytes();
        let (mut text, mut outline) = (base.clone(), Outline::new(&base).unwrap());
        for _ in 0..100 {
            let (mut route, mut plain) = (Vec::new(), Json::new(&text));
            let mut node = outline.root(&base);
            while let Some((at, (name, child))) = match next(4) {
                0 => None,
                1 => plain.members().enumerate().nth(next(plain.children().count() + 1)),
                _ => plain.members().enumerate().max_by_key(|it| it.1.1.text().len()),
            } && child.is_container()
            {
                let found = match plain.kind() {
                    Type::Object => node.member(name.text()).unwrap(),
                    _ => (at, node.children_from(at).next().unwrap().1),
                };
                assert_eq!((found.0, &*found.1.text()), (at, child.text()), "seed {seed}");
                route.push(at);
                plain = child;
                node = found.1;
            }
            let (len, has_names) = (node.count(), plain.kind() == Type::Object);
            assert_eq!(len, plain.children().count());
            let start = if next(3) == 0 { len } else { next(len + 1) };
            let end = len.min(start + [0, 1, 1, 40][next(4)]);
            let (count, bytes) = ([0, 1, 1, 30][next(4)], [4, 60, 900, 20_000][next(4)]);
            let list = random_list(next, count, bytes / count.max(1), has_names).into_bytes();
            let splice = Splice { route, children: start..end, text: list, count };

            let changed = splice.applied_to(Json::new(&text));
            assert_eq!(splice.inverse(outline.root(&base)).applied_to(Json::new(&changed)), text);
            outline.apply(&base, &splice);
            text = changed;
            assert!(outline.root(&base).text() == text, "seed {seed}");
            if outline.wastes_memory() {
                base.clone_from(&text);
                outline.rebase();
            }
        }
        let root = outline.root(&base);
        for (at, (name, _)) in Json::new(&text).members().enumerate() {
            assert_eq!(root.member(name.text()).map(|it| it.0), Some(at), "seed {seed}");
        }
    }
}

mod long {
    use super::*;

    #[test]
    fn levels_and_work_are_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(canonical(&nested(127)), nested(127));
        assert_eq!(Document::parse(nested(128).as_bytes()), Err(Error::TooDeep));
        assert_eq!([127, 128].map(|it| Json::is_bounded(nested(it).as_bytes())), [true, false]);
        let filters = |depth| format!("${}{}", "..[?$".repeat(depth), "]".repeat(depth));
        for path in ["$..*..*..*..*..*..a".to_owned(), filters(8), "[0,0]".repeat(200)] {
            assert!(matches!(select(&nested(127), &path), Err(Error::TooMuchWork(_))), "{path}");
        }
        for path in [filters(9), ".a".repeat(257)] {
            assert!(matches!(select("1", &path), Err(Error::Path(..))), "{path}");
        }
    }
}
