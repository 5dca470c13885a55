//! The reply of valkey-search to `FT.INFO`, in its releases 1.0 to 1.2.

use kvorum_client::Value;

use super::info::{counted, definition_of, text, texts};
use crate::redis::connection::{elements, field};
use crate::redis::{Words, words};

/// The defaults of the options that kvorum lacks.
const PUNCTUATION: &[u8] = br#",.<>{}[]"':;!@#$%^&*()-+=~/\|?"#;
const MIN_STEM_SIZE: &[u8] = b"4";

/// Whether a reply is that of Valkey. Only its release 1.0 has the options of Redis.
pub(super) fn has_sent(info: &Value) -> bool {
    field(info, "index_options").is_none() || field(info, "backfill_in_progress").is_some()
}

/// Turns a reply into the arguments of `FT.CREATE`, in the order that Valkey requires. An option
/// that kvorum lacks is included unless it has its default, so that kvorum refuses the index.
pub(super) fn schema_of(info: &Value) -> Option<Words> {
    let mut all = definition_of(info)?;
    for pair in elements(info).as_chunks::<2>().0 {
        all.extend(match (&text(&pair[0])[..], &text(&pair[1])[..]) {
            (b"stop_words", _) => counted(b"STOPWORDS", texts(&pair[1])),
            (b"with_offsets", b"0") => words(&[b"NOOFFSETS"]),
            (b"punctuation", value) if value != PUNCTUATION => words(&[b"PUNCTUATION", value]),
            (b"min_stem_size", value) if value != MIN_STEM_SIZE => words(&[b"MINSTEMSIZE", value]),
            (b"language", value) => words(&[b"LANGUAGE", value]),
            _ => continue,
        });
    }
    all.push(b"SCHEMA".into());
    for attribute in elements(field(info, "attributes")?) {
        let mut properties = Vec::new();
        flatten(attribute, &mut properties);
        all.extend(field_of(&properties)?);
    }
    Some(all)
}

/// Collects names in upper case with their values, also those in the nested lists of a vector.
fn flatten(list: &Value, properties: &mut Vec<(Vec<u8>, Vec<u8>)>) {
    let mut rest = elements(list).iter().peekable();
    while let Some(name) = rest.next().map(|it| text(it).to_ascii_uppercase()) {
        // Release 1.0 lists this flag without a value, if it is set.
        let has_value =
            |it: &&Value| name != b"CASESENSITIVE" || matches!(&text(it)[..], b"0" | b"1");
        match rest.next_if(has_value) {
            Some(nested @ Value::Array(_)) => flatten(nested, properties),
            value => properties.push((name, value.map_or(b"1".into(), text))),
        }
    }
}

fn field_of(properties: &[(Vec<u8>, Vec<u8>)]) -> Option<Words> {
    let [(_, place), (_, alias), rest @ ..] = properties else { return None };
    let (mut kind, mut algorithm, mut options) = (None, None, Vec::new());
    for (name, value) in rest {
        match (&name[..], &value[..]) {
            (b"TYPE", _) => kind = Some(value),
            (b"ALGORITHM" | b"NAME", _) => algorithm = Some(value),
            (b"USER_INDEXED_MEMORY" | b"SIZE" | b"CAPACITY", _) => {}
            (b"CASESENSITIVE" | b"NO_STEM" | b"WITH_SUFFIX_TRIE", is_set) => {
                let flag = name.iter().copied().filter(|byte| *byte != b'_');
                options.extend((is_set == b"1").then(|| flag.collect()));
            }
            (b"DATA_TYPE", value) => options.extend(words(&[b"TYPE", value])),
            (b"DIMENSIONS", value) => options.extend(words(&[b"DIM", value])),
            (name, value) => options.extend(words(&[name, value])),
        }
    }
    if let Some(algorithm) = algorithm {
        options = counted(algorithm, options);
    }
    Some([words(&[place, b"AS", alias, kind?]), options].concat())
}
