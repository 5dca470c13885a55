//! The file formats: fixed examples, invalid input and mutated input.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::*;
use crate::element::Head;

/// Returns the whole collection as one piece.
fn piece_bytes(mut collection: Collection) -> Vec<u8> {
    let mut bytes = Vec::new();
    assert!(collection.make_large().pieces().next(usize::MAX, &mut bytes));
    bytes
}

#[test]
fn the_formats_are_stable() {
    let [mut hash, mut set, mut sorted_set, mut list] = KINDS.map(Collection::new);
    hash.hash_mut().insert(b"b", b"xy", Some(0x0102));
    hash.hash_mut().insert(b"a", b"", None);
    for member in ["7", "-10"] {
        set.set_mut().insert(member.as_bytes());
    }
    for (member, score) in [(b"a", 32.0), (b"b", -1.0), (b"c", 0.5)] {
        sorted_set.sorted_set_mut().insert(member, score);
    }
    list.list_mut().insert(0, b"ab");
    list.list_mut().insert(0, b"");
    let examples: [(_, &[u8], &[u8], _); 4] = [
        (
            hash,
            b"\x05\0\x0c\x02\x03\x02\x01\0\0\0\0\0\0bxy\x02a",
            b"\x0c\x03\x02\x01\0\0\0\0\0\0bxy\x02\x02a",
            (2, 28, 0x0b19_ccc2_c9e3_7c42),
        ),
        (set, b"\x05\0\x03\x01-107", b"\x017\x03-10", (2, 20, 0x422f_af83_1885_1921)),
        (
            sorted_set,
            b"\x06\0\x02\x0a\x03\x06b\x01\0\0\0\0\0\0\xe0\x3fc\x80\x01a",
            b"\x02\x06b\x0a\x01\0\0\0\0\0\0\xe0\x3fc\x03\x80\x01a",
            (3, 51, 0xcafc_553d_daac_401b),
        ),
        (list, b"\x04\0\0\x02ab", b"\0\x02ab", (2, 18, 0xd579_f1a1_5da9_081e)),
    ];
    for (code, (collection, packed, piece, (len, bytes, digest))) in (1..).zip(examples) {
        let kind = Kind::from_code(code).unwrap();
        assert_eq!(collection, Collection::Packed(kind, packed.to_vec()));
        assert_eq!(piece_bytes(collection), piece);
        assert_eq!(Piece::check(kind, piece).unwrap().summary(), Summary { len, bytes, digest });
    }
    assert_eq!(
        [0, 5, 6, 9].map(Kind::from_code),
        [None, Some(Kind::Stream), Some(Kind::Array), None]
    );
}

#[test]
fn a_digest_term_is_the_documented_chain_of_hashes() {
    let field = Field { name: b"name", value: b"value", deadline: Some(9) };
    let seed = xxh3_64_with_seed(field.value, xxh3_64(&9u64.to_le_bytes()));
    assert_eq!(Element::Field(field).summary().digest, xxh3_64_with_seed(field.name, seed));
}

#[test]
fn invalid_packed_bytes_are_rejected() {
    let long = [&[2, 0, 65][..], &[b'x'; 65]].concat();
    let many = [&258u16.to_le_bytes()[..], &[0; 129]].concat();
    let spilled = [&[2, 0, 255][..], &[b'x'; 255]].concat();
    let cases: [(Kind, &[u8], Invalid); 24] = [
        (Kind::List, b"", Invalid::EMPTY),
        (Kind::List, b"\0\0", Invalid::EMPTY),
        (Kind::List, b"\x04\0\0", Invalid::LENGTH),
        (Kind::List, b"\x02\0\x02a", Invalid::LENGTH),
        (Kind::List, b"\x02\0\x01ab", Invalid::LENGTH),
        (Kind::List, &spilled, Invalid::LENGTH),
        (Kind::List, &long, Invalid::LIMIT),
        (Kind::List, &many, Invalid::LIMIT),
        (Kind::List, b"\x03\0\x01a", Invalid::FLAG),
        (Kind::Set, b"\x04\0\x01\x01aa", Invalid::DUPLICATE),
        (Kind::Set, b"\x03\0\x0201", Invalid::FLAG),
        (Kind::Set, b"\x05\0\x02\x01109", Invalid::ORDER),
        (Kind::Set, b"\x05\0\x01\x0111", Invalid::ORDER),
        (Kind::Hash, b"\x02\0\x02\x04a", Invalid::RECORD),
        (Kind::Hash, b"\x03\0\x02\x02a", Invalid::FLAG),
        (Kind::Hash, b"\x02\0\x09\x01\0\0\0\0\0\0\0\0", Invalid::FLAG),
        (Kind::Hash, b"\x04\0\x03\x03\x02ax\x02ay", Invalid::DUPLICATE),
        (Kind::SortedSet, b"\x02\0\x09\x01\0\0\0\0\0\0\xf8\x7f", Invalid::RECORD),
        (Kind::SortedSet, b"\x02\0\x09\x01\0\0\0\0\0\0\xf0\x3f", Invalid::RECORD),
        (Kind::Array, b"\x02\0\x01a", Invalid::RECORD),
        (Kind::Array, b"\x02\0\x09\xff\xff\xff\xff\xff\xff\xff\xff\x01", Invalid::RECORD),
        (Kind::Array, b"\x04\0\x08\x08aaaaaaaaaaaaaaaa", Invalid::ORDER),
        (Kind::SortedSet, b"\x04\0\x02\x02\x04b\x04a", Invalid::ORDER),
        (Kind::SortedSet, b"\x04\0\x02\x02\x04a\x08a", Invalid::DUPLICATE),
    ];
    for (kind, bytes, error) in cases {
        assert_eq!(check_packed(kind, bytes), Err(error), "{bytes:?}");
    }
}

#[test]
fn invalid_pieces_are_rejected() {
    let error = |kind, bytes: &[u8]| Piece::check(kind, bytes).err();
    assert_eq!(error(Kind::List, b""), Some(Invalid::EMPTY));
    assert_eq!(error(Kind::List, b"\x02a"), Some(Invalid::LENGTH));
    assert_eq!(error(Kind::List, b"\x81\0a"), Some(Invalid::LENGTH));
    assert_eq!(error(Kind::List, &[0xff; 20]), Some(Invalid::LENGTH));
    assert_eq!(error(Kind::Hash, b"\0"), Some(Invalid::RECORD));
    for (excess, expected) in [(0, None), (1, Some(Invalid::LIMIT))] {
        let len = ELEMENT_BYTES_MAX + excess;
        let bytes = [Head::varint(len as u64).bytes(), &vec![0; len]].concat();
        assert_eq!(error(Kind::Set, &bytes), expected);
    }
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        let bytes = piece_bytes(numbered(kind, "m", 3));
        let (piece, mut large) = (Piece::check(kind, &bytes).unwrap(), Large::new(kind));
        assert_eq!(large.extend(piece), Ok(()));
        assert_eq!(large.extend(piece), Err(Invalid::DUPLICATE));
        assert_eq!(large.summary(), piece.summary());
        assert_eq!(Large::new(Kind::List).extend(piece), Err(Invalid::KIND));
    }
}

pub(super) fn mutate(rng: &mut SmallRng, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.random_range(1..4) {
        let (at, any) = (rng.random_range(0..=bytes.len()), rng.random());
        let byte = pick(rng, &[0, 1, 0x7f, 0x80, 0xff, b'1', any]);
        match (rng.random_range(0..8), bytes.get_mut(at)) {
            (0, _) => bytes.truncate(at),
            (1, _) | (_, None) => bytes.insert(at, byte),
            (2, _) => _ = bytes.remove(at),
            (3..6, Some(target)) => *target ^= 1 << (any % 8),
            (_, Some(target)) => *target = byte,
        }
    }
    bytes
}

/// Reads, grows and empties a collection that was decoded from mutated bytes.
fn exercise(mut collection: Collection) {
    verify(&collection);
    let kind = collection.as_ref().kind();
    let mut promoted = collection.clone();
    assert_eq!(rebuild(promoted.make_large(), 30).len(), collection.as_ref().len());
    add(&mut collection, b"5", 4);
    add(&mut collection, b"new", 7);
    if kind == Kind::Hash {
        collection.hash_mut().remove_expired(u64::MAX);
    }
    verify(&collection);
    if kind != Kind::List {
        for element in collection.clone().as_ref().elements() {
            assert!(collection.remove(element.name()));
        }
        assert!(collection.as_ref().is_empty());
    }
}

#[test]
fn pieces_append_to_the_buffer_and_ignore_later_writes() {
    fn sendable<T: Send + Sync + 'static>(value: T) -> T {
        value
    }
    let mut collection = numbered(Kind::List, "", 200);
    let mut pieces = sendable(collection.make_large().pieces());
    collection.list_mut().remove_range(0..200);
    let mut bytes = b"header".to_vec();
    assert!(pieces.next(4, &mut bytes) && pieces.next(0, &mut bytes));
    assert_eq!(bytes, b"header\x010\x011\x012");
    assert!(sendable(collection.make_large().clone().into_garbage()).free(0));
    assert_eq!(size_of::<Large>(), size_of::<usize>());
}

mod slow {
    use super::*;

    #[test]
    fn mutated_bytes_are_rejected_or_usable() {
        let mut rng = seeded(1);
        let (mut accepted_packed, mut accepted_pieces) = (0, 0);
        for (source, prefix) in KINDS.into_iter().flat_map(|kind| [(kind, ""), (kind, "member")]) {
            let collection = numbered(source, prefix, 6);
            let Collection::Packed(_, packed) = collection.clone() else { panic!() };
            let piece = piece_bytes(collection);
            for _ in 0..10_000 {
                let other = pick(&mut rng, &KINDS);
                let kind = pick(&mut rng, &[source, source, other]);
                let bytes = mutate(&mut rng, &packed);
                if check_packed(kind, &bytes).is_ok() {
                    accepted_packed += 1;
                    exercise(Collection::Packed(kind, bytes));
                }
                if let Ok(piece) = Piece::check(kind, &mutate(&mut rng, &piece)) {
                    accepted_pieces += 1;
                    let mut large = Large::new(kind);
                    assert_eq!(large.extend(piece).is_ok(), large.summary() == piece.summary());
                    exercise(Collection::Large(large));
                }
            }
        }
        assert!(accepted_packed > 5000 && accepted_pieces > 5000);
    }
}
