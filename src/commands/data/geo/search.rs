//! `GEOSEARCH`, `GEORADIUS` and their variants.

use kvorum_collections::SortedSet;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::check_key;
use kvorum_protocol::limits::Limits;
use kvorum_protocol::resp::{Arguments, Reply};

use super::area::{Area, Polygon, Shape};
use super::position::Position;
use super::{put_distance, put_position};
use crate::command_error::{Checked, CommandError};
use crate::data::budget::{Budget, SEARCH_VISITS};
use crate::data::collection::{charge, put_element, sorted_set, store};
use crate::data::list::ranks::End;
use crate::data::sorted_set::collect;
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::Answered;
use crate::words::{integer, is};

/// The syntax of a search command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `GEORADIUS key longitude latitude radius unit`.
    Radius,
    /// `GEORADIUSBYMEMBER key member radius unit`.
    RadiusByMember,
    /// `GEOSEARCH key`.
    Search,
    /// `GEOSEARCHSTORE destination source`.
    SearchStore,
}

impl Form {
    /// Returns the position of the first option.
    pub(super) const fn first_option(self) -> i8 {
        match self {
            Form::Radius => 6,
            Form::RadiusByMember => 5,
            Form::Search => 2,
            Form::SearchStore => 3,
        }
    }

    fn is_radius(self) -> bool {
        matches!(self, Form::Radius | Form::RadiusByMember)
    }

    /// Returns the position of the key after the last `keyword`, which is `STORE` or `STOREDIST`.
    pub(super) fn key_after(self, keyword: &str, args: Arguments<'_>) -> Option<usize> {
        let (mut at, mut key) = (usize::from(self.first_option().unsigned_abs()), None);
        while at + 1 < args.len() {
            let word = args.get(at);
            at += 1;
            if is_store(word) {
                key = is(word, keyword).then_some(at).or(key);
                at += 1;
            }
        }
        key
    }
}

fn is_store(word: &[u8]) -> bool {
    is(word, "STORE") || is(word, "STOREDIST")
}

/// The center of a search, by the option that gave it.
#[derive(Clone, Copy)]
enum Center {
    Member(Position),
    Coordinates(Position),
}

impl Center {
    /// Looks up a member. A search of an absent key finds nothing, so any position serves.
    fn of_member(set: SortedSet<'_>, member: &[u8]) -> Checked<Center> {
        match set.score(member) {
            Some(score) => Ok(Center::Member(Position::from_score(score))),
            None if set.is_empty() => Ok(Center::Member(Position::default())),
            None => Err(CommandError::Words("ERR could not decode requested zset member")),
        }
    }
}

/// The arguments of a search.
#[derive(Default)]
struct Options<'a> {
    center: Option<Center>,
    area: Option<Area>,
    /// Excludes a center and an area.
    polygon: Option<Polygon>,
    /// `Front` puts the nearest member first.
    order: Option<End>,
    count: Option<usize>,
    any: bool,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    destination: Option<&'a [u8]>,
    stores_distance: bool,
}

impl<'a> Options<'a> {
    fn parse(
        args: Arguments<'a>,
        form: Form,
        may_store: bool,
        set: SortedSet<'_>,
        cluster_version: u16,
    ) -> Checked<Options<'a>> {
        let mut options = Options::default();
        let mut at = usize::from(form.first_option().unsigned_abs());
        match form {
            Form::Radius => {
                let center = Position::parse(args.get(2), args.get(3))?;
                options.center = Some(Center::Coordinates(center));
                options.area = Some(Area::parse_circle(args.get(4), args.get(5))?);
            }
            Form::RadiusByMember => {
                options.center = Some(Center::of_member(set, args.get(2))?);
                // Redis does not check the radius and the unit for an absent key.
                options.area = Some(match set.is_empty() {
                    true => Area { shape: Shape::Circle { radius: 0.0 }, unit: 1.0 },
                    false => Area::parse_circle(args.get(3), args.get(4))?,
                });
            }
            Form::Search => {}
            Form::SearchStore => options.destination = Some(args.get(1)),
        }
        while at < args.len() {
            let is_polygon = is(args.get(at), "BYPOLYGON") && at + 2 < args.len();
            let is_placed = options.center.is_some() || options.area.is_some();
            if is_polygon && !is_placed && Rules::of(cluster_version).has_redis_8_options {
                let polygon = options.polygon.insert(Polygon::parse(args.rest(at + 1))?);
                at += 2 + 2 * polygon.vertex_count();
            } else {
                at += 1 + options.parse_option(args.rest(at), form, may_store, set)?;
            }
        }
        Ok(options)
    }

    /// Parses the option that `args` begins with, and returns the number of its operands.
    fn parse_option(
        &mut self,
        args: Arguments<'a>,
        form: Form,
        may_store: bool,
        set: SortedSet<'_>,
    ) -> Checked<usize> {
        let is_option = |name, operands| is(args.get(0), name) && operands < args.len();
        let is_search_option = |name, operands| !form.is_radius() && is_option(name, operands);
        let may_place = self.polygon.is_none();
        let is_place_option = |name, operands| may_place && is_search_option(name, operands);
        let shape = self.area.map(|area| area.shape);
        if let Ok(order) = End::parse(args.get(0), ["ASC", "DESC"]) {
            self.order = Some(order);
        } else if is_option("WITHDIST", 0) {
            self.with_distance = true;
        } else if is_option("WITHHASH", 0) {
            self.with_hash = true;
        } else if is_option("WITHCOORD", 0) {
            self.with_position = true;
        } else if is_option("ANY", 0) {
            self.any = true;
        } else if is_option("COUNT", 1) {
            let count = usize::try_from(integer(args.get(1))?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or(CommandError::Words("ERR COUNT must be > 0"))?);
            return Ok(1);
        } else if may_store && is_search_option("STOREDIST", 0) {
            self.stores_distance = true;
        } else if may_store && form.is_radius() && is_store(args.get(0)) && args.len() > 1 {
            self.destination = Some(args.get(1));
            self.stores_distance = is(args.get(0), "STOREDIST");
            return Ok(1);
        } else if is_place_option("FROMMEMBER", 1)
            && !matches!(self.center, Some(Center::Coordinates(_)))
        {
            self.center = Some(Center::of_member(set, args.get(1))?);
            return Ok(1);
        } else if is_place_option("FROMLONLAT", 2)
            && !matches!(self.center, Some(Center::Member(_)))
        {
            self.center = Some(Center::Coordinates(Position::parse(args.get(1), args.get(2))?));
            return Ok(2);
        } else if is_place_option("BYRADIUS", 2) && !matches!(shape, Some(Shape::Box { .. })) {
            self.area = Some(Area::parse_circle(args.get(1), args.get(2))?);
            return Ok(2);
        } else if is_place_option("BYBOX", 3) && !matches!(shape, Some(Shape::Circle { .. })) {
            self.area = Some(Area::parse_box(args.get(1), args.get(2), args.get(3))?);
            return Ok(3);
        } else {
            return Err(CommandError::Syntax);
        }
        Ok(0)
    }

    /// Returns the number of items that follow each member in the reply.
    fn details(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_position].map(usize::from).iter().sum()
    }

    /// Checks that the options are complete and compatible, and returns the center and the area.
    fn check(
        &self,
        command: &'a [u8],
        form: Form,
    ) -> Result<(Position, Region<'_>), CommandError<'a>> {
        if self.destination.is_some() && self.details() > 0 {
            return Err(CommandError::Words(if form.is_radius() {
                "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and \
                 WITHCOORD options"
            } else {
                "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }));
        }
        let place = match (&self.polygon, self.center, self.area) {
            (Some(polygon), ..) => (polygon.center(), Region::Polygon(polygon)),
            (_, Some(Center::Member(center) | Center::Coordinates(center)), Some(area)) => {
                (center, Region::Area(area))
            }
            (_, None, _) => {
                let message = "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ";
                return Err(CommandError::Quoted(message, command));
            }
            (.., None) => {
                let message = "ERR exactly one of BYRADIUS and BYBOX can be specified for ";
                return Err(CommandError::Quoted(message, command));
            }
        };
        if self.any && self.count.is_none() {
            return Err(CommandError::Words("ERR the ANY argument requires COUNT argument"));
        }
        Ok(place)
    }
}

/// The part of the Earth that a search covers.
#[derive(Clone, Copy)]
enum Region<'o> {
    Area(Area),
    Polygon(&'o Polygon),
}

/// A member within the area.
struct Match<'k> {
    member: &'k [u8],
    score: f64,
    /// The distance from the center: in meters during the search, and then in the client's unit.
    distance: f64,
}

/// Parses a command and returns its options and its result.
fn search<'a, 'k>(
    args: Arguments<'a>,
    keys: &'k dyn Keyspace,
    reply: &mut Reply<'_>,
    form: Form,
    may_store: bool,
) -> Result<(Options<'a>, Vec<Match<'k>>), CommandError<'a>> {
    let set = sorted_set(keys, args.get(if form == Form::SearchStore { 2 } else { 1 }))?;
    let options = Options::parse(args, form, may_store, set, keys.cluster_version())?;
    let (center, region) = options.check(args.get(0), form)?;
    let count = options.count.unwrap_or(usize::MAX);
    let (cells, unit) = match region {
        Region::Area(area) => (area.cells(center), area.unit),
        Region::Polygon(polygon) => (polygon.cells(center), 1.0),
    };
    let candidates = cells.into_iter().flat_map(|cell| {
        let scores = cell.scores();
        set.range(set.count_below(scores.start, false)..set.count_below(scores.end, false))
    });
    let (mut matches, mut budget) = (Vec::new(), Budget::default());
    for (member, score) in candidates {
        charge(reply, SEARCH_VISITS, 0)?;
        let position = Position::from_score(score);
        let distance = match region {
            Region::Area(area) => area.distance_within(center, position),
            Region::Polygon(polygon) => {
                budget.spend(reply, polygon.vertex_count() / SEARCH_VISITS, 0)?;
                polygon.contains(position).then(|| center.distance(position))
            }
        };
        matches.extend(distance.map(|distance| Match { member, score, distance }));
        if options.any && matches.len() == count {
            break;
        }
    }
    let selects_nearest = options.count.is_some() && !options.any;
    if let Some(order) = options.order.or(selects_nearest.then_some(End::Front)) {
        // The sort is stable, so ties have the same order on all nodes.
        matches.sort_by(|one, other| {
            let (first, second) = order.pick((one, other), (other, one));
            first.distance.total_cmp(&second.distance)
        });
    }
    matches.truncate(count);
    matches.iter_mut().for_each(|found| found.distance /= unit);
    Ok((options, matches))
}

fn put_matches(reply: &mut Reply<'_>, options: &Options<'_>, matches: &[Match<'_>]) -> Checked {
    reply.array(matches.len());
    for found in matches {
        if options.details() > 0 {
            reply.array(1 + options.details());
        }
        put_element(reply, found.member)?;
        if options.with_distance {
            put_distance(reply, found.distance)?;
        }
        if options.with_hash {
            #[allow(clippy::cast_possible_truncation, reason = "the score lies within a cell")]
            reply.unsigned(found.score as u64);
        }
        if options.with_position {
            put_position(reply, Position::from_score(found.score))?;
        }
    }
    Ok(())
}

/// Runs a search that cannot store its result.
pub(super) fn read<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    form: Form,
) -> Answered<'a> {
    let (options, matches) = search(args, keys, reply, form, false)?;
    put_matches(reply, &options, &matches)
}

/// Runs a search that may store its result.
pub(super) fn write<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    form: Form,
) -> Answered<'a> {
    let (options, matches) = search(args, keys, reply, form, true)?;
    let Some(destination) = options.destination else {
        return put_matches(reply, &options, &matches);
    };
    // Only keys at fixed positions are checked before a command runs.
    check_key(destination, &Limits::MAX).map_err(CommandError::OverLimit)?;
    matches.iter().try_for_each(|found| charge(reply, SEARCH_VISITS, found.member.len()))?;
    let result = collect(matches.iter().map(|found| {
        (found.member, if options.stores_distance { found.distance } else { found.score })
    }));
    let event = if form.is_radius() { "georadiusstore" } else { "geosearchstore" };
    reply.unsigned(store(keys, destination, result, event) as u64);
    Ok(())
}
