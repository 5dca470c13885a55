//! The layout of items, with every combination of fields.

use super::*;

/// Run under Miri for the unsafe parts.
#[test]
fn an_item_returns_its_key_value_and_fields() {
    let version = LogIndex(VERSION_END.0 - 1);
    for combination in 0..16 {
        let has = |bit: u32| combination & bit != 0;
        let fields = Fields {
            form: Form::String,
            created: if has(1) { LogIndex(3) } else { version },
            deadline: has(2).then_some(LogTimeMs(u64::MAX)),
            lease: has(4).then_some(LogIndex(5)),
            database: if has(8) { 15 } else { 0 },
        };
        for (key, value) in [(&b""[..], &b""[..]), (b"key", b"value"), (&[7; 300], b"v")] {
            let mut item = Item::new(version, &fields, key, value);
            assert_eq!(item.fields(), fields);
            assert_eq!((item.version(), item.key(), item.value()), (version, key, value));
            let changed = vec![b'x'; value.len()];
            assert!(item.rewrite(version, &changed));
            assert_eq!((item.key(), item.value()), (key, &changed[..]));
            assert!(!item.rewrite(version, b"another length"));
            assert_eq!(item.fields(), fields);
        }
    }
}

/// Run under Miri, too.
#[test]
fn a_shared_item_is_unchanged_while_it_is_referenced() {
    let (version, fields) = (LogIndex(5), Fields::plain(LogIndex(5)));
    let [old, new] = [1, 2].map(|byte| vec![byte; LARGE_VALUE_BYTES]);
    assert!(Item::new(version, &fields, b"k", &old[1..]).share().is_none());
    let mut item = Item::new(version, &fields, b"k", &old);
    let shared = item.share().unwrap();
    assert!(!item.rewrite(version, &new) && !item.patch(version, &fields, 0, b"x"));
    assert_eq!(shared.value(), old);
    drop(shared);
    assert!(item.rewrite(version, &new));
    let [first, second] = [(); 2].map(|()| item.share().unwrap());
    std::thread::spawn(|| drop((item, first))).join().unwrap();
    assert_eq!((second.version(), second.key(), second.value()), (version, &b"k"[..], &new[..]));
}

#[test]
fn a_patch_stays_within_the_value() {
    let (version, fields) = (LogIndex(5), Fields::plain(LogIndex(5)));
    let mut item = Item::of_parts(version, &fields, b"k", [b"abc", b"def"]);
    assert!(item.patch(version, &fields, 4, b"XY"));
    assert_eq!(item.value(), b"abcdXY");
    assert!(!item.patch(version, &fields, 5, b"XY"));
    assert!(!item.patch(version, &fields, usize::MAX, b"X"));
    let another = Fields { deadline: Some(LogTimeMs(9)), ..fields };
    assert!(!item.patch(version, &another, 0, b"X"), "there is no room for a deadline");
    assert_eq!(item.value(), b"abcdXY");
}
