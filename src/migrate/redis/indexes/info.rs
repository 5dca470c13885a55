//! The reply of Redis to `FT.INFO`.

use kvorum_client::Value;

use crate::redis::connection::{elements, field};
use crate::redis::replay::is;
use crate::redis::{Words, words};

pub(super) fn text(value: &Value) -> Vec<u8> {
    match value {
        Value::Integer(number) => number.to_string().into(),
        _ => value.as_bytes().unwrap_or_default().into(),
    }
}

pub(super) fn texts(list: &Value) -> Words {
    elements(list).iter().map(text).collect()
}

pub(super) fn counted(option: &[u8], list: Words) -> Words {
    [vec![option.into(), list.len().to_string().into()], list].concat()
}

/// Turns a reply to `FT.INFO` into the arguments of `FT.CREATE`. An unknown property becomes an
/// option of the same name, which kvorum then refuses.
pub(super) fn schema_of(info: &Value) -> Option<Words> {
    let mut all = [texts(field(info, "index_options")?), definition_of(info)?].concat();
    all.extend(
        field(info, "stopwords_list").into_iter().flat_map(|it| counted(b"STOPWORDS", texts(it))),
    );
    all.push(b"SCHEMA".into());
    for attribute in elements(field(info, "attributes")?).iter().map(texts) {
        let [_, place, _, name, _, kind, options @ ..] = &attribute[..] else { return None };
        all.extend(words(&[place, b"AS", name, kind]));
        all.extend(field_options(options));
    }
    Some(all)
}

/// Returns whether the statistics of an index show no garbage collector. Redis does not report
/// `TEMPORARY`, but starts none for such an index.
pub(super) fn is_temporary(info: &Value) -> bool {
    let has = |name| field(info, name).is_some_and(|it| !elements(it).is_empty());
    has("cursor_stats") && !has("gc_stats")
}

/// Returns the options that select the documents and give their scores.
pub(super) fn definition_of(info: &Value) -> Option<Words> {
    let mut all = Vec::new();
    for pair in elements(field(info, "index_definition")?).as_chunks::<2>().0 {
        all.extend(match (&text(&pair[0])[..], &text(&pair[1])[..]) {
            (b"key_type", kind) => words(&[b"ON", kind]),
            (b"prefixes", _) if elements(&pair[1]).is_empty() => continue,
            (b"prefixes", _) => counted(b"PREFIX", texts(&pair[1])),
            // A tuning option, and the defaults that Valkey and older releases of Redis report.
            (b"indexes_all", _) | (b"score_field", b"") => continue,
            (_, b"__language" | b"__score" | b"__payload") => continue,
            (name, value) => words(&[name.strip_prefix(b"default_").unwrap_or(name), value]),
        });
    }
    Some(all)
}

fn field_options(reported: &[Vec<u8>]) -> Words {
    let mut all = match reported {
        [name, none, flags @ ..] if is(name, "SEPARATOR") && none.is_empty() => flags.into(),
        [name, algorithm, rest @ ..] if is(name, "algorithm") => {
            let (pairs, flags) = rest.split_at(rest.len() / 2 * 2);
            let pairs = pairs
                .iter()
                .map(|it| if is(it, "data_type") { b"TYPE".into() } else { it.clone() });
            [counted(algorithm, pairs.collect()), flags.into()].concat()
        }
        _ => reported.to_vec(),
    };
    // Redis accepts these only after the other options.
    all.sort_by_key(|word| ["SORTABLE", "UNF", "NOINDEX"].iter().any(|it| is(word, it)));
    all
}
