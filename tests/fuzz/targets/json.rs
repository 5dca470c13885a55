//! JSON's parser, paths and edits. The input has three lines: a path, a new value and a document.
//!
//! The parser agrees with `serde_json`, and every edit of canonical text gives canonical text.
#![no_main]

use kvorum_fuzz::bounded;
use kvorum_json::{Document, Edits, Json, Layout, Path, Result, Type, Work, merge};
use kvorum_protocol::cluster_version::{NEWEST, Rules};
use libfuzzer_sys::fuzz_target;
use serde_json::Value;

/// Leaves space for the most matches of a path, and for an edit of each.
const MEMORY_BYTES_MAX: usize = 768 << 20;

fuzz_target!(|input: &[u8]| bounded(MEMORY_BYTES_MAX, || {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let [path, new, text] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let (ours, theirs) = (Document::parse(text), serde_json::from_slice::<Value>(text).ok());
    assert_eq!(ours.is_ok(), theirs.is_some());
    if let Ok(document) = ours {
        assert_eq!(serde_json::from_slice(&document.text).ok(), theirs);
        assert_canonical(&document.text);
        _ = edit(document.json(), path, new, assert_canonical);
    } else if Json::is_bounded(text) {
        // A forged snapshot can have such a text.
        _ = edit(Json::new(text), path, new, |_| {});
    }
}));

fn assert_canonical(text: &[u8]) {
    assert!(Json::is_bounded(text));
    let layout = Layout { indent: b"\t", newline: b"\n", space: b" " };
    let formatted = layout.format(Json::new(text), 1 << 20);
    assert_eq!(Document::parse(formatted.as_deref().unwrap_or(text)).unwrap().text, text);
}

fn edit(document: Json<'_>, path: &[u8], new: &[u8], check: fn(&[u8])) -> Result {
    let work = &mut Work::default();
    let matches =
        Path::parse(path)?
            .select(document, Rules::of(NEWEST), work, &mut |it, text, _| Ok(it < text))?;
    let new = Document::parse(new)?;
    let mut all = [(); 3].map(|()| Edits::new(document));
    let [removals, merges, appends] = &mut all;
    for found in &matches {
        if found.depth > 0 {
            removals.remove(found.name, found.value);
        }
        let mut merged = Vec::new();
        found.admit(&new, 1)?;
        merge(found.value, new.json(), work, &mut merged)?;
        merges.replace(found.value.text(), &[&merged])?;
    }
    if let Some(array) = matches.iter().find(|it| it.value.kind() == Type::Array) {
        appends.append(array.value, &new.text)?;
    }
    all.into_iter().try_for_each(|edits| edits.finish().map(|(text, _)| check(&text)))
}
