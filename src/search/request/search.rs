//! The options of `FT.SEARCH`.

use kvorum_protocol::limits::SEARCH_RESULTS_MAX;

use super::{Columns, Common, LIMIT_DEFAULT, Order, Origin, Request, is_descending, limit};
use crate::geo::Circle;
use crate::markup::Markup;
use crate::pipeline::{Sorting, Step};
use crate::query::{Node, Sought};
use crate::schema::Schema;
use crate::words::{Words, property};
use crate::{Dialect, Result, shown};

pub(super) fn parse<'a>(
    mut common: Common<'a>,
    mut words: Words<'a>,
    schema: &Schema,
) -> Result<Request> {
    let (mut page, mut sorted_by, mut returned) = (0..LIMIT_DEFAULT, None, None);
    let (mut has_content, mut has_scores, mut has_sort_keys) = (true, false, false);
    let (mut markup, mut uses_scores) = (None::<Markup>, false);
    while let Some(option) = words.keyword().as_deref() {
        uses_scores |= ["WITHSCORES", "SCORER"].contains(&option);
        let (words, filters) = (&mut words, &mut common.options.filters);
        match option {
            "NOCONTENT" => has_content = false,
            "WITHSCORES" => has_scores = true,
            "WITHSORTKEYS" => has_sort_keys = true,
            "HIGHLIGHT" => markup.get_or_insert_default().highlight(words, schema)?,
            "SUMMARIZE" => markup.get_or_insert_default().summarize(words, schema)?,
            "LIMIT" => page = limit(words)?,
            "RETURN" => returned = Some(words.list(option)?),
            "SORTBY" => sorted_by = Some((property(words.value(option)?), is_descending(words))),
            "FILTER" => filters.push(Node::range(
                schema,
                words.value(option)?,
                words.value(option)?,
                words.value(option)?,
            )?),
            "GEOFILTER" => {
                filters.push(Node::circle(schema, words.value(option)?, Circle::parse(words)?))
            }
            "INKEYS" => filters
                .push(Node::Keys(words.list(option)?.0.iter().map(|it| it.to_vec()).collect())),
            "INFIELDS" if words.takes("0") => {}
            "INFIELDS" => {
                let fields = words.list(option)?.0.iter().filter_map(|name| schema.field(name));
                common.options.fields = fields.fold(0, |mask, field| mask | field.mask());
            }
            _ => common.option(option, words)?,
        }
    }
    if page.start.max(page.len()) > SEARCH_RESULTS_MAX {
        fail!("LIMIT exceeds maximum of {SEARCH_RESULTS_MAX}");
    }
    let (server, mut request) = (common.server, common.request(schema)?);
    markup.iter_mut().for_each(|it| it.sought = Sought::of(&request.query));
    request.markup = markup;
    let mut known = std::mem::take(&mut request.columns);
    let order = order(sorted_by, &mut known, schema)?;
    if has_content && returned.is_none_or(|names| !names.0.is_empty()) {
        request.loads_all = returned.is_none();
        request.columns = match returned {
            Some(names) => select(names, known, schema, server)?,
            None => known,
        };
        request.layout.fields = Some(request.columns.clone());
    }
    let Request { query, columns, layout, .. } = &mut request;
    let key = *layout.key.insert(columns.add_hidden(Origin::Key));
    layout.score = has_scores.then(|| columns.add_hidden(Origin::Score));
    layout.sort_key = has_sort_keys
        .then(|| columns.add_hidden(sorted_by.map_or(Origin::Step, |_| order.origin.clone())));
    if query.nearest.is_none() {
        return Ok(Request { order, page, ..request });
    }
    // Redis sorts the neighbors by their scores, and Valkey, which has none, by their distances.
    let mut sorting = Sorting::default();
    if sorted_by.is_some() || uses_scores {
        sorting.keys.push((columns.add_hidden(order.origin), order.is_descending));
    }
    // Equal rows stay in the order of their distances.
    if sorted_by.is_some() {
        let age = [columns.add_hidden(Origin::Version), key];
        sorting.keys.extend(age.map(|it| (it, order.is_newest_first)));
    }
    sorting.rows_max = page.end;
    request.pipeline.steps = vec![Step::Sort(sorting), Step::Limit(page, 0)];
    Ok(request)
}

/// Adds the field of `SORTBY` to the `known` columns.
fn order(sorted_by: Option<(&[u8], bool)>, known: &mut Columns, schema: &Schema) -> Result<Order> {
    let Some((name, is_descending)) = sorted_by else {
        return Ok(Order { origin: Origin::Score, is_descending: true, is_newest_first: false });
    };
    let origin = match (known.position(name), schema.field(name)) {
        (Some(distance), _) => known.0[distance].origin.clone(),
        (_, Some(field)) => {
            known.add(name, Origin::loaded(schema, name)).map(|_| Origin::of(field))?
        }
        _ => fail!("Property `{}` not loaded nor in schema", shown(name)),
    };
    Ok(Order { origin, is_descending, is_newest_first: is_descending })
}

/// Returns the columns of `RETURN`. As in Redis, the `known` ones come first.
fn select(
    mut names: Words<'_>,
    known: Columns,
    schema: &Schema,
    server: Dialect,
) -> Result<Columns> {
    let mut columns = Columns::default();
    while let Some(name) = names.0.split_off_first() {
        let origin = known
            .position(name)
            .map_or_else(|| Origin::loaded(schema, name), |at| known.0[at].origin.clone());
        // Valkey ignores the alias of a distance, and Haystack relies on that.
        let keeps_name = server == Dialect::Valkey && matches!(origin, Origin::Distance(_));
        columns.add(names.alias()?.filter(|_| !keeps_name).unwrap_or(name), origin)?;
    }
    for first in known.0.iter().rev().filter_map(|column| column.name.as_ref()) {
        columns.position(first).inspect(|at| columns.0[..=*at].rotate_right(1));
    }
    Ok(columns)
}
