//! `FT.INFO`. Libraries require Redis's statistics, so those without a meaning here are 0.

use kvorum_collections::Kind;
use kvorum_protocol::limits::CURSORS_MAX;
use kvorum_protocol::resp::Reply;

use crate::Dialect;
use crate::index::{Failures, Index};
use crate::schema::{Field, FieldKind};
use crate::text::Language;
use crate::value::put_double;

const ZERO_STATISTICS: &str = "offset_vectors_sz_mb sortable_values_size_mb key_table_size_mb \
    tag_overhead_sz_mb text_overhead_sz_mb geoshapes_sz_mb offsets_per_term_avg \
    offset_bits_per_record_avg total_indexing_time";
const GC_STATISTICS: &str = "bytes_collected total_ms_run total_cycles average_cycle_time_ms \
    last_run_time_ms gc_numeric_trees_missed gc_blocks_denied";

/// The figures of `FT.INFO` that are kept outside the index.
#[derive(Clone, Copy)]
pub struct NodeFacts {
    /// The part of the documents that are indexed.
    pub built: f64,
    /// The cursors of all indexes.
    pub cursors: usize,
}

#[derive(Clone)]
enum Item {
    Word(Vec<u8>),
    Bulk(Vec<u8>),
    Count(u64),
    Double(f64),
    List(Vec<Item>),
    Map(Pairs),
}

type Pairs = Vec<(&'static str, Item)>;

fn word(text: impl AsRef<[u8]>) -> Item {
    Item::Word(text.as_ref().into())
}

fn zeros(names: &'static str, zero: &Item) -> Pairs {
    names.split(' ').map(|name| (name, zero.clone())).collect()
}

impl Item {
    fn put(&self, reply: &mut Reply<'_>, dialect: Dialect) {
        match self {
            Item::Word(bytes) => put_word(reply, bytes),
            Item::Bulk(bytes) => reply.bulk(bytes),
            Item::Count(count) => reply.signed((*count).try_into().unwrap_or(i64::MAX)),
            Item::Double(number) if dialect == Dialect::Valkey => {
                reply.bulk(number.to_string().as_bytes())
            }
            Item::Double(number) => put_double(reply, *number),
            Item::List(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.put(reply, dialect));
            }
            Item::Map(pairs) => {
                dialect.put_map(reply, pairs.len());
                for (name, item) in pairs {
                    reply.simple(name);
                    item.put(reply, dialect);
                }
            }
        }
    }
}

/// Appends a name as a simple string, as Redis does, if it can be one.
pub fn put_word(reply: &mut Reply<'_>, word: &[u8]) {
    match str::from_utf8(word) {
        Ok(text) if !text.contains(['\r', '\n']) => reply.simple(text),
        _ => reply.bulk(word),
    }
}

/// Appends the neutral reply. `built` is the fraction of the keys that the index has seen.
#[cold]
pub fn put_info(
    name: &[u8],
    index: &Index,
    facts: NodeFacts,
    dialect: Dialect,
    reply: &mut Reply<'_>,
) {
    let forms = if dialect == Dialect::Valkey { &[false][..] } else { &[true, false] };
    if forms.len() > 1 {
        reply.alternatives();
    }
    for &is_resp3 in forms {
        let schema = index.schema();
        let mut definition = vec![
            ("key_type", word(if schema.kind == Kind::Json { "JSON" } else { "HASH" })),
            ("prefixes", Item::List(schema.prefixes.iter().map(word).collect())),
        ];
        definition.extend(schema.filter.as_ref().map(|it| ("filter", word(&it.text))));
        let language = Some(schema.language).filter(|it| *it != Language::ENGLISH);
        definition.extend(language.map(|it| ("default_language", word(it.name()))));
        definition.push(("default_score", Item::Double(schema.score)));
        let mut all = vec![
            ("index_name", word(name)),
            ("index_options", Item::List(schema.tuning.iter().map(word).collect())),
            ("index_definition", Item::Map(definition)),
            (
                "attributes",
                Item::List(schema.fields.iter().map(|it| attribute(it, is_resp3)).collect()),
            ),
        ];
        all.extend(statistics(index, facts));
        if let Some(stopwords) = &schema.own_stopwords {
            all.push((
                "stopwords_list",
                Item::List(stopwords.iter().cloned().map(Item::Bulk).collect()),
            ));
        }
        all.extend(index.failures.last().map(errors));
        let fields = schema.fields.iter().zip(&index.failures);
        let fields = fields
            .map(|(field, failures)| Item::Map([names(field), vec![errors(failures)]].concat()));
        all.push(("field statistics", Item::List(fields.collect())));
        if dialect == Dialect::Valkey {
            all.extend(backfill(facts.built));
        }
        Item::Map(all).put(reply, dialect);
    }
}

fn statistics(index: &Index, NodeFacts { built, cursors }: NodeFacts) -> Pairs {
    let cursors = vec![
        ("global_idle", Item::Count(cursors as u64)),
        ("global_total", Item::Count(cursors as u64)),
        ("index_capacity", Item::Count(CURSORS_MAX as u64)),
        ("index_total", Item::Count(index.cursor_count() as u64)),
    ];
    let ratio = |count: usize, unit: f64| Item::Double(count as f64 / unit.max(1.0));
    let (mib, inverted) =
        (f64::from(1 << 20), index.bytes() - index.vectors.bytes - index.document_bytes);
    let mut all = vec![
        ("num_docs", Item::Count(index.count())),
        ("max_doc_id", Item::Count(index.all.max().map_or(0, |id| u64::from(id) + 1))),
        ("num_terms", Item::Count(index.terms.count() as u64)),
        ("num_records", Item::Count(index.cells as u64)),
        ("inverted_sz_mb", ratio(inverted, mib)),
        ("vector_index_sz_mb", ratio(index.vectors.bytes, mib)),
        ("doc_table_size_mb", ratio(index.document_bytes, mib)),
        ("total_index_memory_sz_mb", ratio(index.bytes(), mib)),
        ("records_per_doc_avg", ratio(index.cells, index.count() as f64)),
        ("bytes_per_record_avg", ratio(inverted, index.cells as f64)),
        ("hash_indexing_failures", Item::Count(index.failure_count())),
        ("indexing", Item::Count((built < 1.0).into())),
        ("percent_indexed", Item::Double(built)),
        ("gc_stats", Item::Map(zeros(GC_STATISTICS, &Item::Double(0.0)))),
        ("cursor_stats", Item::Map(cursors)),
        (
            "dialect_stats",
            Item::Map(zeros("dialect_1 dialect_2 dialect_3 dialect_4", &Item::Count(0))),
        ),
    ];
    all.extend(zeros("total_inverted_index_blocks number_of_uses cleaning", &Item::Count(0)));
    all.extend(zeros(ZERO_STATISTICS, &Item::Double(0.0)));
    all
}

/// Returns the progress under Valkey's names.
fn backfill(built: f64) -> Pairs {
    vec![
        ("backfill_in_progress", Item::Double(f64::from(built < 1.0))),
        ("backfill_complete_percent", Item::Double(built)),
        ("mutation_queue_size", Item::Double(0.0)),
        ("state", word(if built < 1.0 { "backfill_in_progress" } else { "ready" })),
    ]
}

fn names(field: &Field) -> Pairs {
    vec![("identifier", word(&field.place.text)), ("attribute", word(&field.name))]
}

fn attribute(field: &Field, is_resp3: bool) -> Item {
    let mut pairs = names(field);
    let upper = |name: &dyn std::fmt::Debug| word(format!("{name:?}").to_uppercase());
    match field.kind {
        FieldKind::Text { weight, .. } => {
            pairs.extend([("type", word("TEXT")), ("WEIGHT", Item::Double(weight))])
        }
        FieldKind::Tag { separator } => {
            pairs.extend([("type", word("TAG")), ("SEPARATOR", word(separator.as_slice()))])
        }
        FieldKind::Numeric | FieldKind::Geo => pairs.push(("type", upper(&field.kind))),
        FieldKind::Vector { space, graph } => {
            pairs.extend([
                ("type", word("VECTOR")),
                ("algorithm", word(graph.map_or("FLAT", |_| "HNSW"))),
            ]);
            pairs.extend([
                ("data_type", upper(&space.element)),
                ("dim", Item::Count(space.dimensions as u64)),
            ]);
            pairs.push(("distance_metric", upper(&space.metric)));
            let counts = graph.into_iter().flat_map(|it| [it.m, it.ef_construction]);
            let counts = counts.map(|count| Item::Count(count as u64));
            pairs.extend(["M", "ef_construction"].into_iter().zip(counts));
        }
    }
    let flags = field.flag_names().map(word);
    if is_resp3 {
        pairs.push(("flags", Item::List(flags.collect())));
        return Item::Map(pairs);
    }
    Item::List(pairs.into_iter().flat_map(|(name, item)| [word(name), item]).chain(flags).collect())
}

fn errors(Failures { count, last }: &Failures) -> (&'static str, Item) {
    let (cause, key) = last.as_ref().map_or(("N/A", &b"N/A"[..]), |(cause, key)| (cause, key));
    let pairs = vec![
        ("indexing failures", Item::Count(*count)),
        ("last indexing error", word(cause)),
        ("last indexing error key", Item::Bulk(key.into())),
    ];
    ("Index Errors", Item::Map(pairs))
}
