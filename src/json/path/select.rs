//! Finds the matches of a path, in the order of Redis.

use std::cmp::Ordering;

use kvorum_protocol::limits::JSON_MATCHES_MAX;

use super::{Filter, Match, Operand, Operator, Patterns, Step};
use crate::value::{Json, Type};
use crate::{Error, Result, Work};

type Emit<'e, 'a> = &'e mut dyn FnMut(Match<'a>) -> Result;

pub(super) struct Selector<'a, 's> {
    pub root: Match<'a>,
    pub work: &'s mut Work,
    pub patterns: Patterns<'s>,
    /// Without this, an operand with several matches has no value, and a filter on a scalar tests
    /// the scalar itself.
    pub filters_on_any_match: bool,
}

/// The values of an operand. Most have only one, which needs no allocation.
#[derive(Default)]
struct Values<'o> {
    first: Option<Json<'o>>,
    rest: Vec<Json<'o>>,
}

impl<'o> Values<'o> {
    fn iter(&self) -> impl Iterator<Item = Json<'o>> {
        self.first.iter().chain(&self.rest).copied()
    }
}

/// Resolves a negative index. As in Redis, one before the start selects the first element.
pub(super) fn position(index: i64, count: impl FnOnce() -> usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index >= 0 { distance } else { count().saturating_sub(distance) }
}

impl<'a> Selector<'a, '_> {
    pub fn walk(&mut self, steps: &[Step], at: Match<'a>, emit: Emit<'_, 'a>) -> Result {
        self.work.spend(0)?;
        match steps {
            [] => emit(at),
            [step, rest @ ..] => self.step(step, rest, at, emit),
        }
    }

    fn step(&mut self, step: &Step, rest: &[Step], at: Match<'a>, emit: Emit<'_, 'a>) -> Result {
        let mut indexes = 0..usize::MAX;
        match (step, at.value.kind()) {
            (Step::Union(all), _) => {
                return all.iter().try_for_each(|step| self.step(step, rest, at, emit));
            }
            (&Step::Index(index), Type::Array) => {
                indexes.start = self.position(index, at.value)?;
                indexes.end = indexes.start.saturating_add(1);
            }
            (&Step::Slice { start, end, .. }, Type::Array) => {
                indexes = self.position(start, at.value)?..self.position(end, at.value)?;
            }
            (Step::Descendants, _) => self.walk(rest, at, emit)?,
            (Step::Name(_), Type::Object) => {}
            (Step::Children | Step::Filter(_), Type::Array | Type::Object) => {}
            (Step::Filter(filter), _)
                if !self.filters_on_any_match && self.holds(filter, at)? =>
            {
                return self.walk(rest, at, emit);
            }
            _ => return self.work.spend(0),
        }
        for (index, (name, value)) in (0..indexes.end).zip(at.value.members()) {
            self.work.spend(name.text().len() + value.text().len())?;
            let child = Match { name, value, depth: at.depth + 1 };
            match step {
                _ if index < indexes.start => {}
                Step::Name(wanted) if wanted == name.text() => return self.walk(rest, child, emit),
                Step::Name(_) => {}
                Step::Slice { step, .. } if (index - indexes.start) % step > 0 => {}
                Step::Filter(filter) if !self.holds(filter, child)? => {}
                Step::Descendants => self.step(step, rest, child, emit)?,
                _ => self.walk(rest, child, emit)?,
            }
        }
        self.work.spend(0)
    }

    fn position(&mut self, index: i64, array: Json<'_>) -> Result<usize> {
        if index < 0 {
            self.work.spend(array.text().len())?;
        }
        Ok(position(index, || array.children().count()))
    }

    fn holds(&mut self, filter: &Filter, at: Match<'a>) -> Result<bool> {
        self.work.spend(0)?;
        match filter {
            Filter::Any(parts) | Filter::All(parts) => {
                let decisive = matches!(filter, Filter::Any(_));
                for part in parts {
                    if self.holds(part, at)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Filter::Exists(operand) => Ok(self.values(operand, at)?.first.is_some()),
            Filter::Compare(left, operator, right) => {
                let (left, right) = (self.values(left, at)?, self.values(right, at)?);
                // `!=` holds if no pair is equal, and another operator if any pair satisfies it.
                let is_negated = *operator == Operator::NotEqual;
                for (one, other) in
                    left.iter().flat_map(|one| right.iter().map(move |it| (one, it)))
                {
                    if self.compare(one, *operator, other)? != is_negated {
                        return Ok(!is_negated);
                    }
                }
                Ok(is_negated)
            }
        }
    }

    fn values<'o>(&mut self, operand: &'o Operand, at: Match<'a>) -> Result<Values<'o>>
    where
        'a: 'o,
    {
        let mut values = Values::default();
        let (steps, start) = match operand {
            Operand::Literal(text) => return Ok(Values { first: Some(Json::new(text)), ..values }),
            Operand::Current(steps) => (steps, at),
            Operand::Root(steps) => (steps, self.root),
        };
        let (keeps_all, mut count) = (self.filters_on_any_match, 0_usize);
        self.walk(steps, start, &mut |found| {
            count += 1;
            match count {
                1 => values.first = Some(found.value),
                _ if !keeps_all => values.first = None,
                ..=JSON_MATCHES_MAX => values.rest.push(found.value),
                _ => return Err(Error::TooManyMatches),
            }
            Ok(())
        })?;
        Ok(values)
    }

    fn compare(&mut self, left: Json<'_>, operator: Operator, right: Json<'_>) -> Result<bool> {
        self.work.spend(left.text().len() + right.text().len())?;
        let strings = left.string().zip(right.string());
        let order = match (&strings, left.number().zip(right.number())) {
            (Some((left, right)), _) => Some(left.cmp(right)),
            (_, Some((left, right))) => left.compare(right),
            _ => (left.kind() == right.kind() && !left.is_container()).then(|| left.cmp(&right)),
        };
        Ok(match (operator, strings) {
            (Operator::Equal | Operator::NotEqual, _) => {
                let is_equal =
                    order.map_or_else(|| left.equals(right, self.work), |it| Ok(it.is_eq()))?;
                is_equal == (operator == Operator::Equal)
            }
            (Operator::Less, _) => order.is_some_and(Ordering::is_lt),
            (Operator::AtMost, _) => order.is_some_and(Ordering::is_le),
            (Operator::Greater, _) => order.is_some_and(Ordering::is_gt),
            (Operator::AtLeast, _) => order.is_some_and(Ordering::is_ge),
            (Operator::Matches, Some((text, pattern))) => {
                (self.patterns)(&pattern, &text, self.work)?
            }
            (Operator::Matches, None) => false,
        })
    }
}
