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
