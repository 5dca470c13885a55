//! The layout of items, with every combination of fields.

use super::*;

/// Returns each combination of the optional fields, with narrow and wide headers.
pub(super) fn all_metadata() -> impl Iterator<Item = (LogIndex, Fields)> {
    let last = VERSION_END.0 - 1;
    let versions = [(5, 5), (1 << 32, 1), (1 << 32, 0), (1 << 40, 1 << 40), (last, 3), (3, 9)];
    versions.into_iter().flat_map(|(version, created)| {
        (0..24).map(move |combination| {
            let has = |bit: usize| combination & bit != 0;
            let fields = Fields {
                form: Form::String,
                created: LogIndex(created),
                deadline: has(1).then_some(LogTimeMs(u64::MAX)),
                lease: has(2).then_some(LogIndex(5)),
                database: if has(4) { 15 } else { 0 },
                attributes: PackedAttributes([0, u32::MAX.into(), u128::MAX][combination / 8]),
            };
            (LogIndex(version), fields)
        })
    })
}

#[test]
fn an_item_returns_its_key_value_and_fields() {
    let lengths = [0, 1, 5, 8, 16, 100, 99, LONG_VALUE_BYTES - 1, LONG_VALUE_BYTES, 2100, 9000, 3];
    for (version, fields) in all_metadata() {
        for key in [0, 3, 255, 256, KEY_BYTES_MAX].map(|len| vec![7; len]) {
            let mut item = Item::new(version, &fields, &key, b"first");
            for (byte, len) in (0..).zip(lengths) {
                let (value, changed) = (vec![byte; len], vec![b'x'; len]);
                item.set_value(&value);
                assert!(!item.rewrite(version, &fields, b"another length"));
                assert_eq!((item.version(), item.key(), item.value()), (version, &*key, &*value));
                assert_eq!(item.bytes(), Item::new(version, &fields, &key, &value).bytes());
                if len < LONG_VALUE_BYTES {
                    assert!(item.rewrite(version, &fields, &changed));
                    assert_eq!((item.key(), item.value()), (&*key, &*changed));
                }
                assert_eq!(item.fields(), fields);
            }
        }
    }
}

#[test]
fn any_fields_can_replace_any_others() {
    for value in [vec![1; 9], vec![1; LONG_VALUE_BYTES]] {
        for (former_version, former) in all_metadata() {
            for (version, fields) in all_metadata() {
                let mut item = Item::new(former_version, &former, b"key", &value);
                item.set_fields(version, &fields);
                assert_eq!((item.version(), item.fields()), (version, fields));
                assert_eq!((item.key(), item.value()), (&b"key"[..], &*value));
            }
        }
    }
}

#[test]
fn an_overwritten_item_keeps_its_size() {
    let fields = Fields::plain(LogIndex(5));
    let mut item = Item::new(LogIndex(5), &fields, &[0; 16], &[0; 100]);
    assert!(item.rewrite(LogIndex(4_000_000_000), &fields, &[1; 100]));
    assert_eq!((item.bytes(), item.created()), (128, LogIndex(5)));
}

#[test]
fn a_shared_item_is_unchanged_while_it_is_referenced() {
    let (version, fields) = (LogIndex(5), Fields::plain(LogIndex(5)));
    let [old, new] = [1, 2].map(|byte| vec![byte; LONG_VALUE_BYTES]);
    assert!(Item::new(version, &fields, b"k", &old[1..]).share().is_none());
    let mut item = Item::new(version, &fields, b"k", &old);
    let shared = item.share().unwrap();
    item.patch(old.len(), b"x");
    item.patch(0, b"x");
    item.set_value(&new);
    assert_eq!(shared.value(), old);
    let [first, second] = [(); 2].map(|()| item.share().unwrap());
    item.set_value(&old);
    std::thread::spawn(|| drop((item, first))).join().unwrap();
    assert_eq!((second.version(), second.key(), second.value()), (version, &b"k"[..], &new[..]));
}

#[test]
fn a_patch_fills_a_gap_with_zeros() {
    let mut item = Item::new(LogIndex(5), &Fields::plain(LogIndex(5)), b"k", b"0123456789");
    let mut model = b"abcd".to_vec();
    item.set_value(&model);
    for at in [1, 3, 7, 100, 2045, 2046, 0, 2050, 9000] {
        item.patch(at, b"XY");
        model.resize(model.len().max(at + 2), 0);
        model[at..at + 2].copy_from_slice(b"XY");
        assert_eq!(item.value(), model);
    }
}

#[test]
fn an_evacuated_item_keeps_its_contents() {
    for value in [vec![7; 100], vec![7; 5000]] {
        let mut item = Item::new(LogIndex(3), &Fields::plain(LogIndex(1)), b"key", &value);
        let addresses = |item: &Item| [item.header().addr().get(), item.value().as_ptr().addr()];
        let (before, bytes, mut vacated) = (addresses(&item), item.bytes(), Vacated::default());
        assert_eq!(vacated.add(&mut item, |at| before.contains(&at)), bytes);
        assert!(vacated.free(1) && addresses(&item).iter().all(|at| !before.contains(at)));
        assert_eq!((item.key(), item.value(), item.bytes()), (&b"key"[..], &value[..], bytes));
    }
}
