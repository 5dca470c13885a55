//! The options of `FT.HYBRID`: a text search, a vector search, their fusion, and the steps of an
//! aggregation.

use kvorum_protocol::limits::SEARCH_RESULTS_MAX;

use super::aggregate::Steps;
use super::{Columns, Common, Form, LIMIT_DEFAULT, Order, Origin, Request, limit};
use crate::pipeline::{Fusion, FusionColumns, Method, Sorting, Step};
use crate::query::{Mask, Node, Scorer};
use crate::schema::Schema;
use crate::words::{Words, parse as parse_word, property};
use crate::{Dialect, Result, check_limit, shown, unsupported};

/// The defaults of Redis.
const NEIGHBORS_DEFAULT: usize = 10;
const WINDOW_DEFAULT: usize = 20;
const CONSTANT_DEFAULT: f64 = 60.0;
const WEIGHTS_DEFAULT: [f64; 2] = [0.3, 0.7];

const KEY: &[u8] = b"__key";
const SCORE: &[u8] = b"__score";
const YIELD: &str = "YIELD_SCORE_AS";

/// The arguments of `VSIM`.
#[derive(Default)]
struct Similarity<'a> {
    field: &'a [u8],
    /// A parameter, or the vector itself.
    vector: &'a [u8],
    neighbors: Option<usize>,
    radius: Option<f64>,
    ef_runtime: Option<usize>,
    filter: Option<&'a [u8]>,
    alias: Option<&'a [u8]>,
}

/// The arguments of `COMBINE`.
struct Combination<'a> {
    method: Method,
    window: Option<usize>,
    alias: Option<&'a [u8]>,
}

pub(super) fn parse<'a>(
    mut words: Words<'a>,
    schema: &'a Schema,
    fields: Mask,
    dialect: Dialect,
) -> Result<Request> {
    expect(&mut words, "SEARCH")?;
    let (mut text, mut text_alias) = (Common::new(words.value("SEARCH")?, schema, fields), None);
    text.scorer = Scorer::Bm25Std;
    text.has_dialect = true;
    text.options.is_dialect_1 = false;
    loop {
        if words.takes("SCORER") {
            text.option("SCORER", &mut words)?;
        } else if words.takes(YIELD) {
            text_alias = Some(words.value(YIELD)?);
        } else {
            break;
        }
    }
    expect(&mut words, "VSIM")?;
    let (similarity, combination) =
        (Similarity::parse(&mut words)?, Combination::parse(&mut words)?);
    let (mut steps, mut wanted) = (Steps::new(schema), None);
    while let Some(option) = words.keyword() {
        if option == "LIMIT" {
            wanted = Some(limit(&mut { words })?.end);
        }
        if option != "NOSORT" && !steps.take(&option, &mut words)? {
            text.option(&option, &mut words)?;
        }
    }
    let needed = WINDOW_DEFAULT.max(wanted.max(similarity.neighbors).unwrap_or(0));
    let window = combination.window.unwrap_or(needed.min(SEARCH_RESULTS_MAX));
    check_limit("results in a WINDOW", window, SEARCH_RESULTS_MAX)?;
    let (mut second, probe) = similarity.request(&text, schema, window)?;
    let mut request = text.request(schema)?;
    if !request.query.probes.is_empty() {
        fail!("Vector expressions are not allowed in FT.HYBRID SEARCH");
    }
    request.order = Order { origin: Origin::Score, is_descending: true, is_newest_first: false };
    request.page.end = window;
    // GLIDE expects the reply of `FT.AGGREGATE`.
    request.layout.form = if dialect == Dialect::Valkey { Form::Results } else { Form::Hybrid };

    let aliases = [text_alias, similarity.alias, combination.alias];
    let columns = add_columns(&mut request, steps, aliases)?;
    let age = [Origin::Version, Origin::KeyLength].map(|it| request.columns.add_hidden(it));
    second.columns = request.columns.clone();
    second.columns.0[columns.text].origin = Origin::Step;
    second.columns.0[columns.vector].origin = Origin::Distance(probe);
    second.loads_all = request.loads_all;
    second.layout.fusion = Some(columns);
    request.layout.fusion = Some(columns);

    let (metric, mut sorting) = (second.query.probes[probe].space.metric, Sorting::default());
    sorting.keys =
        vec![(columns.combined, true), (age[0], false), (age[1], false), (columns.key, false)];
    sorting.rows_max = usize::MAX;
    let fusion = Fusion::new(combination.method, metric, columns);
    request.pipeline.steps.splice(..0, [Step::Fuse(fusion), Step::Sort(sorting)]);
    request.pipeline.steps.extend(wanted.is_none().then_some(Step::Limit(0..LIMIT_DEFAULT, 0)));
    Ok(Request { second: Some(second.into()), ..request })
}

fn expect(words: &mut Words<'_>, keyword: &str) -> Result {
    match (words.takes(keyword), words.0.first()) {
        (true, _) => Ok(()),
        (false, found) => {
            fail!("Expected {keyword}, but found `{}`", shown(found.unwrap_or(&&[][..])))
        }
    }
}

/// Adds the columns of the fusion, and the steps. As in Redis, the key and a score without an alias
/// are returned only if there is no `LOAD`, or if it names them.
fn add_columns(
    request: &mut Request,
    steps: Steps<'_>,
    [text, vector, combined]: [Option<&[u8]>; 3],
) -> Result<FusionColumns> {
    let mut all = Columns::default();
    let mut add = |name: Option<&[u8]>, origin| match name {
        Some(name) if all.position(name).is_some() => fail!("Duplicate alias `{}`", shown(name)),
        Some(name) => all.add(name, origin),
        None => Ok(all.add_hidden(origin)),
    };
    let columns = FusionColumns {
        key: add(Some(KEY), Origin::Key)?,
        combined: add(combined.or(Some(SCORE)), Origin::Step)?,
        text: add(text, Origin::Score)?,
        vector: add(vector, Origin::Step)?,
    };
    let loads = steps.all.iter().filter(|it| it.0 == "LOAD");
    let loads =
        Vec::from_iter(loads.map(|(_, words)| { *words }.list("LOAD").map_or(&[][..], |it| it.0)));
    let is_loaded = |name: &[u8]| {
        let is_kept = |list: &[&[u8]], at: usize| !Words(&list[at + 1..]).takes("AS");
        loads
            .iter()
            .any(|list| (0..list.len()).any(|at| property(list[at]) == name && is_kept(list, at)))
    };
    let is_grouped = steps.all.iter().any(|it| it.0 == "GROUPBY");
    let hidden = [KEY, SCORE].map(|it| Some(it).filter(|it| !loads.is_empty() && !is_loaded(it)));
    request.columns = all;
    steps.build(request)?;
    let is_score = |it: &Origin| matches!(it, Origin::Content(place) if place.text == SCORE);
    if request.columns.0.iter().any(|it| is_score(&it.origin)) {
        return unsupported("LOAD of a renamed __score, instead of YIELD_SCORE_AS,");
    }
    let shown = request.layout.fields.iter_mut().filter(|_| !is_grouped).flat_map(|it| &mut it.0);
    for column in shown.filter(|it| hidden.contains(&it.name.as_deref())) {
        column.name = None;
    }
    Ok(columns)
}

impl<'a> Similarity<'a> {
    fn parse(words: &mut Words<'a>) -> Result<Similarity<'a>> {
        let (field, vector) = (property(words.value("VSIM")?), words.value("VSIM")?);
        let mut all = Similarity { field, vector, ..Similarity::default() };
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|it| words.takes(it)) {
            let mut options = words.list(method)?;
            while let Some(option) = options.keyword() {
                match (method, &*option) {
                    ("KNN", "K") => all.neighbors = Some(options.positive("K")?),
                    ("KNN", "EF_RUNTIME") => all.ef_runtime = Some(options.count(&option)?),
                    ("RANGE", "RADIUS") => all.radius = Some(options.number(&option)?),
                    ("KNN", "SHARD_K_RATIO") | ("RANGE", "EPSILON") => {
                        _ = options.number(&option)?
                    }
                    (_, YIELD) => all.alias = Some(options.value(YIELD)?),
                    _ => fail!("Unknown argument `{option}` in {method}"),
                }
            }
            if method == "RANGE" && all.radius.is_none_or(|it| it < 0.0) {
                fail!("RANGE needs a RADIUS of at least 0");
            }
        }
        loop {
            if words.takes(YIELD) {
                all.alias = Some(words.value(YIELD)?);
            } else if all.filter.is_none() && words.takes("FILTER") {
                // A count includes the options that tune the filter in Redis.
                let has_count = words.0.first().and_then(|it| parse_word::<usize>(it)).is_some();
                let filter = if has_count {
                    words.list("FILTER")?.value("FILTER")
                } else {
                    words.value("FILTER")
                };
                all.filter = Some(filter?);
            } else {
                return Ok(all);
            }
        }
    }

    /// Returns the vector search without its columns, and its probe.
    fn request(
        &self,
        text: &Common<'a>,
        schema: &Schema,
        window: usize,
    ) -> Result<(Request, usize)> {
        let mut common = Common::new(self.filter.unwrap_or(b"*"), schema, text.options.fields);
        common.has_dialect = true;
        common.options.is_dialect_1 = false;
        common.options.parameters = text.options.parameters.clone();
        let named = self.vector.strip_prefix(b"$").filter(|it| it.iter().all(u8::is_ascii_graphic));
        let blob = match named.map(|name| (name, text.options.parameters.get(name))) {
            Some((name, None)) => fail!("No such parameter `{}`", shown(name)),
            Some((_, Some(blob))) => blob,
            None => self.vector,
        };
        let mut request = common.request(schema)?;
        let query = &mut request.query;
        if !query.probes.is_empty() {
            fail!("Vector expressions are not allowed in FT.HYBRID VSIM FILTER");
        }
        let Some(probe) = query.add_probe(schema.field(self.field), blob)? else {
            fail!("Expected a VECTOR field after VSIM, but found `{}`", shown(self.field));
        };
        let own = &mut query.probes[probe].ef_runtime;
        *own = self.ef_runtime.unwrap_or(*own);
        let count = self.radius.map_or(self.neighbors.unwrap_or(NEIGHBORS_DEFAULT), |_| window);
        query.nearest = Some((probe, count.min(window)));
        self.radius.inspect(|radius| query.require(Node::Near(probe, *radius)));
        request.order.origin = Origin::Distance(probe);
        request.page.end = count.min(window);
        Ok((request, probe))
    }
}

impl<'a> Combination<'a> {
    fn parse(words: &mut Words<'a>) -> Result<Combination<'a>> {
        let method = Method::Ranks { constant: CONSTANT_DEFAULT };
        let mut all = Combination { method, window: None, alias: None };
        if !words.takes("COMBINE") {
            return Ok(all);
        }
        let name = words.choice("COMBINE")?;
        match &*name {
            "RRF" => {}
            "LINEAR" => all.method = Method::Scores { weights: WEIGHTS_DEFAULT },
            _ => return unsupported(&format!("COMBINE {name}")),
        }
        // redis-py omits a count of 0.
        let has_count = words.0.first().and_then(|it| parse_word::<usize>(it)).is_some();
        let mut options = if has_count { words.list(&name)? } else { Words(&[]) };
        while let Some(option) = options.keyword() {
            match (&mut all.method, &*option) {
                (Method::Ranks { constant }, "CONSTANT") => *constant = options.number(&option)?,
                (Method::Scores { weights }, "ALPHA") => weights[0] = options.number(&option)?,
                (Method::Scores { weights }, "BETA") => weights[1] = options.number(&option)?,
                (_, "WINDOW") => all.window = Some(options.positive(&option)?),
                (_, YIELD) => all.alias = Some(options.value(YIELD)?),
                _ => fail!("Unknown argument `{option}` in {name}"),
            }
        }
        if words.takes(YIELD) {
            all.alias = Some(words.value(YIELD)?);
        }
        Ok(all)
    }
}
