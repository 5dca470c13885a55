//! The steps of `FT.AGGREGATE`.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{
    Columns, Common, Form, LIMIT_DEFAULT, Origin, Paging, Request, Selection, is_descending, limit,
};
use crate::index::Slot;
use crate::pipeline::{Expression, Grouping, Reducer, Sorting, Step};
use crate::schema::{FieldKind, Schema};
use crate::words::{Words, property};
use crate::{Result, check_limit, shown, unsupported};

/// The limit of Redis.
const SORT_KEYS_MAX: usize = 8;

/// The defaults of a cursor, as in Redis. The time is also the maximum.
const CURSOR_COUNT: usize = 1000;
const CURSOR_IDLE_MS: u64 = 300_000;

struct Builder<'a> {
    schema: &'a Schema,
    /// The columns of the documents, and those after each grouping.
    stages: Vec<Columns>,
    loads_all: bool,
    steps: Vec<Step>,
    operands: usize,
    /// The columns that the steps up to the first sorting use.
    ranked_columns: Vec<usize>,
    /// The names that must be distances, which are known once the query is parsed.
    unknown: Vec<Vec<u8>>,
}

pub(super) fn parse<'a>(
    mut common: Common<'a>,
    mut words: Words<'a>,
    schema: &'a Schema,
) -> Result<Request> {
    let (mut steps, mut paging) = (Steps::new(schema), None);
    while let Some(option) = words.keyword() {
        if option == "WITHCURSOR" {
            paging = Some(cursor_options(&mut words)?);
        } else if !steps.take(&option, &mut words)? {
            common.option(&option, &mut words)?;
        }
    }
    let mut request = common.request(schema)?;
    let ranked_columns = steps.build(&mut request)?;
    request.paging = paging;
    narrow_selection(&mut request, ranked_columns);
    Ok(request)
}

fn cursor_options(words: &mut Words<'_>) -> Result<Paging> {
    let mut paging = Paging { count: CURSOR_COUNT, idle_ms: CURSOR_IDLE_MS, is_lazy: false };
    loop {
        if words.takes("COUNT") {
            paging.count = words.positive("COUNT")?;
        } else if words.takes("MAXIDLE") {
            paging.idle_ms = CURSOR_IDLE_MS.min(words.positive("MAXIDLE")? as u64);
        } else {
            return Ok(paging);
        }
    }
}

/// Returns `FT.TAGVALS` as a grouping of all documents by their tags.
pub(super) fn tag_values(common: Common<'_>, name: &[u8], schema: &Schema) -> Result<Request> {
    let field = schema.field(name).ok_or("No such field")?;
    if !matches!(field.kind, FieldKind::Tag { .. }) {
        fail!("Not a tag field");
    }
    let (mut request, mut grouping) = (common.request(schema)?, Grouping::default());
    grouping.keys.push(request.columns.add_hidden(Origin::Tags(Slot::TAG.of(field))));
    request.pipeline.steps.push(Step::Group(grouping, 1));
    request.selection = Selection::Grouped;
    request.layout.form = Form::Values;
    Ok(request)
}

/// The arguments of the steps. The query needs options that may follow them, and they need the
/// query's distances. So they are parsed twice.
pub(super) struct Steps<'a> {
    trial: Builder<'a>,
    pub all: Vec<(String, Words<'a>)>,
}

impl<'a> Steps<'a> {
    pub fn new(schema: &'a Schema) -> Steps<'a> {
        Steps { trial: Builder::new(schema, Columns::default()), all: Vec::new() }
    }

    /// Returns false if the option is no step.
    pub fn take(&mut self, option: &str, words: &mut Words<'a>) -> Result<bool> {
        let arguments = *words;
        let is_step = self.trial.step(option, words)?;
        self.all.extend(is_step.then(|| (option.into(), arguments)));
        Ok(is_step)
    }

    /// Adds the steps and their columns to a request. Returns the columns that a ranking needs.
    pub fn build(self, request: &mut Request) -> Result<Vec<usize>> {
        let mut builder = Builder::new(self.trial.schema, std::mem::take(&mut request.columns));
        for (option, mut words) in self.all {
            builder.step(&option, &mut words)?;
        }
        if let Some(name) = builder.unknown.first() {
            fail!("Property `{}` not loaded nor in schema", shown(name));
        }
        let mut widths = builder.stages.iter().skip(1).map(|stage| stage.0.len());
        for step in &mut builder.steps {
            if let Step::Group(_, width) = step {
                *width = widths.next().expect("each grouping begins a stage");
            }
        }
        request.layout.fields = builder.stages.last().cloned();
        request.loads_all = builder.loads_all && builder.stages.len() == 1;
        request.columns = builder.stages.swap_remove(0);
        request.pipeline.steps = builder.steps;
        Ok(builder.ranked_columns)
    }
}

/// Keeps the job from loading a row for each match, if the first steps need fewer.
fn narrow_selection(request: &mut Request, ranked_columns: Vec<usize>) {
    let Request { query, order, selection, page, columns, pipeline, paging, .. } = request;
    let leading = pipeline.steps.iter().take_while(|it| it.is_of_one_row()).count();
    let has_filter = pipeline.steps[..leading].iter().any(|it| matches!(it, Step::Filter(_)));
    match pipeline.steps.get_mut(leading) {
        Some(Step::Limit(range, _)) if !has_filter => page.end = page.end.min(range.end),
        _ if query.nearest.is_some() => {}
        Some(Step::Limit(Range { end, .. }, _) | Step::Sort(Sorting { rows_max: end, .. })) => {
            page.end = *end;
            *selection = Selection::Sorted(ranked_columns);
        }
        Some(Step::Group(grouping, _)) => {
            let mut age = None;
            for (reducer, _) in &mut grouping.reducers {
                if let Reducer::First(by, _) = reducer {
                    let add = || [Origin::Version, Origin::Key].map(|it| columns.add_hidden(it));
                    by.extend(age.get_or_insert_with(add).map(|column| (column, false)));
                }
            }
            *selection = Selection::Grouped;
        }
        None => {
            let Some(paging) = paging else { return };
            paging.is_lazy = true;
            page.end = paging.count;
            order.origin = Origin::Id;
            *selection =
                if has_filter { Selection::Sorted(ranked_columns) } else { Selection::Ranked };
        }
        _ => {}
    }
}

impl<'a> Builder<'a> {
    fn new(schema: &'a Schema, first: Columns) -> Builder<'a> {
        let (steps, ranked_columns, unknown) = Default::default();
        let stages = vec![first];
        Builder { schema, stages, loads_all: false, steps, operands: 0, ranked_columns, unknown }
    }

    fn columns(&mut self) -> &mut Columns {
        self.stages.last_mut().expect("there is a first stage")
    }

    /// Returns the column of a property, and loads a field of the schema if necessary.
    fn column(&mut self, word: &[u8]) -> Result<usize> {
        let column = self.find_or_add(word)?;
        let is_leading = !self.steps.iter().any(|it| matches!(it, Step::Sort(_) | Step::Group(..)));
        if is_leading && !self.ranked_columns.contains(&column) {
            self.ranked_columns.push(column);
        }
        Ok(column)
    }

    fn find_or_add(&mut self, word: &[u8]) -> Result<usize> {
        let (name, is_first) = (property(word), self.stages.len() == 1);
        let origin = match (self.columns().position(name), self.schema.field(name)) {
            (Some(column), _) => return Ok(column),
            _ if is_first && self.loads_all => Origin::loaded(self.schema, name),
            (_, Some(field)) if is_first => Origin::of(field),
            _ => {
                self.unknown.push(name.into());
                Origin::Step
            }
        };
        self.columns().add(name, origin)
    }

    /// Returns false if the option is no step.
    fn step(&mut self, option: &str, words: &mut Words<'_>) -> Result<bool> {
        match option {
            "ADDSCORES" => _ = self.stages[0].add(b"__score", Origin::Score)?,
            "LOAD" if self.stages.len() > 1 => {
                fail!("LOAD cannot be applied after projectors or reducers")
            }
            "LOAD" if words.takes("*") => self.loads_all = true,
            "LOAD" => {
                let mut names = words.list(option)?;
                while let Some(name) = names.0.split_off_first().map(|word| property(word)) {
                    self.stages[0]
                        .add(names.alias()?.unwrap_or(name), Origin::loaded(self.schema, name))?;
                }
            }
            "APPLY" | "FILTER" => {
                let (text, mut operands) = (words.value(option)?, self.operands);
                let expression =
                    Expression::parse(text, &mut operands, &mut |name| self.column(name))?;
                self.operands = operands;
                let step = match option {
                    "FILTER" => Step::Filter(expression),
                    _ => Step::Apply(
                        expression,
                        self.columns().add(words.alias()?.unwrap_or(text), Origin::Step)?,
                    ),
                };
                self.steps.push(step);
            }
            "GROUPBY" => self.group(words)?,
            "SORTBY" => self.sort(words)?,
            "LIMIT" => {
                let range = limit(words)?;
                // It replaces a limit directly before it, and that of the latest sorting.
                self.steps.pop_if(|step| matches!(step, Step::Limit(..)));
                let latest = self.steps.iter_mut().rfind(|it| !it.is_of_one_row());
                if let Some(Step::Sort(sorting)) = latest {
                    sorting.rows_max = range.end;
                }
                self.steps.push(Step::Limit(range, 0));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn sort(&mut self, words: &mut Words<'_>) -> Result {
        let (mut names, mut sorting) = (words.list("SORTBY")?, Sorting::default());
        while let Some(name) = names.0.split_off_first() {
            sorting.keys.push((self.column(name)?, is_descending(&mut names)));
        }
        check_limit("sort keys", sorting.keys.len(), SORT_KEYS_MAX)?;
        // As in Redis, a limit directly before it applies to the sorted rows.
        let earlier = self.steps.pop_if(|step| matches!(step, Step::Limit(..)));
        sorting.rows_max =
            match (words.takes("MAX").then(|| words.count("MAX")).transpose()?, &earlier) {
                (Some(count @ 1..), _) => count,
                (_, Some(Step::Limit(range, _))) => range.end,
                _ => LIMIT_DEFAULT,
            };
        self.steps.extend([Step::Sort(sorting)].into_iter().chain(earlier));
        Ok(())
    }

    fn group(&mut self, words: &mut Words<'_>) -> Result {
        let (mut grouping, mut next) = (Grouping::default(), Columns::default());
        let mut add = |name: &[u8]| match next.position(name) {
            Some(_) => fail!("Property `{}` specified more than once", shown(name)),
            None => next.add(name, Origin::Step),
        };
        for name in words.list("GROUPBY")?.0 {
            grouping.keys.push(self.column(name)?);
            add(property(name))?;
        }
        while words.takes("REDUCE") {
            let function = words.choice("REDUCE")?;
            let arguments = words.list(&function)?;
            grouping.reducers.push(self.reducer(&function, arguments)?);
            let names = Vec::from_iter(arguments.0.iter().map(|word| property(word))).join(&b',');
            let generated = [b"__generated_alias", function.as_bytes(), &names].concat();
            add(words.alias()?.unwrap_or(&generated.to_ascii_lowercase()))?;
        }
        self.steps.push(Step::Group(grouping, 0));
        self.stages.push(next);
        Ok(())
    }

    fn reducer(&mut self, function: &str, mut words: Words<'_>) -> Result<(Reducer, usize)> {
        let column =
            if function == "COUNT" { usize::MAX } else { self.column(words.value(function)?)? };
        let reducer = match function {
            "COUNT" => Reducer::Count(0.0),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Reducer::DistinctCount(BTreeSet::new(), 0.0),
            "SUM" => Reducer::Sum(0.0),
            "AVG" => Reducer::Average(0.0, 0.0),
            "MIN" => Reducer::Min(None),
            "MAX" => Reducer::Max(None),
            "TOLIST" => Reducer::List(BTreeSet::new(), Vec::new()),
            "FIRST_VALUE" if words.takes("BY") => Reducer::First(
                vec![(self.column(words.value("BY")?)?, is_descending(&mut words))],
                None,
            ),
            "FIRST_VALUE" => Reducer::First(Vec::new(), None),
            _ => return unsupported(&format!("the reducer {function}")),
        };
        match words.keyword() {
            Some(extra) => fail!("Unknown argument `{extra}` for {function}"),
            None => Ok((reducer, column)),
        }
    }
}
