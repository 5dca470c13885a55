//! Parses the clauses of a query that name a field, and attributes.

use super::parse::{NO_EMPTY, Parser, Scope, affix, combine, pattern};
use super::{Mask, Node, Proximity};
use crate::geo::Circle;
use crate::index::Slot;
use crate::schema::{Field, FieldKind, Flag};
use crate::text::{Form, lower};
use crate::words::{Scanner, Words, converted, number, parse, unescape};
use crate::{Result, shown, unsupported};

/// The parameters of a vector search that have no effect, except for `EF_RUNTIME` in a `KNN`.
const TUNING: [&str; 4] = ["EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE"];

impl Parser<'_> {
    fn name(&mut self) -> Result<Vec<u8>> {
        match self.input.word() {
            [] => self.input.error(),
            name => Ok(unescape(name)),
        }
    }

    /// Parses the rest of a clause that starts with `@`.
    pub(super) fn field(&mut self, mut scope: Scope) -> Result<Option<Node>> {
        let (name, schema) = (self.name()?, self.schema);
        let mask = |name: &[u8]| schema.field(name).map_or(0, Field::mask);
        let mut fields = mask(&name);
        while self.input.takes("|") {
            self.count_operand()?;
            fields |= mask(&self.name()?);
        }
        if !self.input.takes(":") {
            return self.comparison(&name).map(Some);
        }
        if self.input.takes("{") {
            return self.tags(&name);
        }
        if self.input.takes("[") {
            return self.bracketed(&name).map(Some);
        }
        scope.fields &= fields;
        self.factor(scope)
    }

    fn comparison(&mut self, name: &[u8]) -> Result<Node> {
        let operators = ["==", "!=", ">=", "<=", ">", "<"];
        let Some(operator) = operators.into_iter().find(|it| self.input.takes(it)) else {
            return self.input.error();
        };
        let bound = [if operator.len() == 1 { &b"("[..] } else { b"" }, &self.bound()?].concat();
        match operator {
            ">" | ">=" => Node::range(self.schema, name, &bound, b"inf"),
            "<" | "<=" => Node::range(self.schema, name, b"-inf", &bound),
            "==" => Node::range(self.schema, name, &bound, &bound),
            _ => Ok(Node::Not(Node::range(self.schema, name, &bound, &bound)?.into())),
        }
    }

    /// Takes an argument within brackets, which may have `(` and a sign before a parameter.
    fn bound(&mut self) -> Result<Vec<u8>> {
        let mut text = if self.input.takes("(") { vec![b'('] } else { Vec::new() };
        let is_negated = !self.input.takes("+") && self.input.takes("-");
        let digits = match self.input.rest() {
            [b'$', ..] => self.atom()?,
            _ => self.input.span(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it)).into(),
        };
        match &*digits {
            [] => return self.input.error(),
            [b'-', rest @ ..] if is_negated => text.extend(rest),
            _ => text.extend(is_negated.then_some(&b'-').into_iter().chain(&digits)),
        }
        Ok(text)
    }

    fn bracketed(&mut self, name: &[u8]) -> Result<Node> {
        if self.input.takes("VECTOR_RANGE") {
            let radius = number(&self.bound()?).filter(|radius| *radius >= 0.0);
            let radius = radius
                .ok_or("Error parsing vector similarity query: invalid or negative radius")?;
            let probe = self.probe(name)?;
            return self.input.expect("]").map(|()| Node::Near(probe, radius));
        }
        let mut bounds = vec![self.bound()?];
        while bounds.len() <= 4 && !self.input.takes("]") {
            self.input.takes(",");
            bounds.push(self.bound()?);
        }
        match Vec::from_iter(bounds.iter().map(Vec::as_slice))[..] {
            [only] if !only.starts_with(b"(") => Node::range(self.schema, name, only, only),
            [min, max] => Node::range(self.schema, name, min, max),
            ref all @ [_, _, _, _] => {
                Ok(Node::circle(self.schema, name, Circle::parse(&mut Words(all))?))
            }
            _ => self.input.error(),
        }
    }

    fn tags(&mut self, name: &[u8]) -> Result<Option<Node>> {
        let field = self.schema.field(name).filter(|it| matches!(it.kind, FieldKind::Tag { .. }));
        let mut any = Vec::new();
        while any.is_empty() || self.input.takes("|") {
            self.count_operand()?;
            let (mut text, form) = self.tag()?;
            if field.is_some_and(|field| !field.has(Flag::CaseSensitive)) {
                text = lower(&text).into();
            }
            any.push(match (field, form) {
                (None, _) => Node::Nothing,
                (Some(field), Some(form)) => pattern(Slot::TAG.of(field), Mask::MAX, text, form)?,
                (Some(field), _) if text.is_empty() && !field.has(Flag::IndexEmpty) => {
                    return Err(NO_EMPTY.into());
                }
                (Some(field), None) => self.term(Slot::TAG.of(field), Mask::MAX, &text),
            });
        }
        self.input.expect("}").map(|()| combine(any, Node::Or))
    }

    /// Unlike Redis, this takes unescaped punctuation as a part of the tag.
    fn tag(&mut self) -> Result<(Vec<u8>, Option<Form>)> {
        if self.input.takes("w'") {
            return Ok((self.wildcard()?, Some(Form::Wildcard)));
        }
        let has_start = self.input.takes("*");
        let text = match ["\"", "'"].into_iter().find(|quote| self.input.takes(quote)) {
            Some(quote) => unescape(self.input.quoted(quote)?),
            None if self.input.rest().starts_with(b"$") => unescape(&self.atom()?),
            None => {
                let mut words = Vec::new();
                let word = |it: &mut Scanner<'_>| unescape(it.span(|it| !b"{}|* ".contains(&it)));
                while !self.input.rest().is_empty()
                    && let word = word(&mut self.input)
                    && !word.is_empty()
                {
                    words.push(word);
                }
                if words.is_empty() { self.input.error()? } else { words.join(&b' ') }
            }
        };
        Ok((text, affix(has_start, self.input.takes("*"))))
    }

    /// Parses the rest of `ismissing(@field)`.
    pub(super) fn missing(&mut self) -> Result<Node> {
        let name = self.input.expect("@").and_then(|()| self.name())?;
        self.input.expect(")")?;
        match self.schema.field(&name).filter(|field| field.has(Flag::IndexMissing)) {
            Some(field) => {
                Ok(Node::Weighted(0.0, self.term(Slot::MISSING.of(field), Mask::MAX, b"").into()))
            }
            None => fail!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                shown(&name)
            ),
        }
    }

    /// Takes the parameter with a vector for a field, and returns the position of its probe.
    fn probe(&mut self, name: &[u8]) -> Result<usize> {
        if self.options.is_dialect_1 {
            fail!("Syntax error at offset {}: a vector query needs DIALECT 2", self.input.at);
        }
        let (field, at) = (self.schema.field(name), self.input.at);
        let is_vector = field.is_some_and(|it| matches!(it.kind, FieldKind::Vector { .. }));
        let blob = if is_vector { self.atom()? } else { Vec::new() };
        match self.query.add_probe(field, &blob)? {
            Some(probe) => Ok(probe),
            None => fail!("Expected a VECTOR field at offset {at} near {}", shown(name)),
        }
    }

    /// Parses `[KNN count @field $vector ...]`.
    pub(super) fn nearest(&mut self) -> Result {
        ["[", "KNN"].into_iter().try_for_each(|token| self.input.expect(token))?;
        let count = converted("KNN", parse(&self.atom()?))?;
        let name = self.input.expect("@").and_then(|()| self.name())?;
        let probe = self.probe(&name)?;
        self.query.nearest = Some((probe, count));
        self.query.probes[probe].name = Some([b"__", &*name, b"_score"].concat());
        while !self.input.takes("]") {
            match (shown(&self.atom()?).to_ascii_uppercase(), self.atom()?) {
                (option, name) if option == "AS" => self.query.probes[probe].name = Some(name),
                (option, count) if option == "EF_RUNTIME" => self.widen(probe, &count),
                (option, _) if TUNING.contains(&&*option) => {}
                (option, _) => {
                    fail!("Error parsing vector similarity parameters: Invalid option {option}")
                }
            }
        }
        self.attributes(Some(Node::Near(probe, 0.0))).map(drop)
    }

    /// Applies `EF_RUNTIME`. Earlier releases have accepted any value.
    fn widen(&mut self, probe: usize, count: &[u8]) {
        let own = &mut self.query.probes[probe].ef_runtime;
        *own = parse(count).unwrap_or(*own);
    }

    /// Applies `=>{$name: value; ...}`, if that follows.
    pub(super) fn attributes(&mut self, node: Option<Node>) -> Result<Option<Node>> {
        self.input.rest();
        let (start, mut weight, mut proximity) = (self.input.at, 1.0, Proximity::default());
        if !(self.input.takes("=>") && self.input.takes("{")) {
            self.input.at = start;
            return Ok(node);
        }
        while !self.input.takes("}") {
            let name = self.input.expect("$").and_then(|()| self.name())?;
            let value = self.input.expect(":").and_then(|()| self.atom())?;
            let is_true = value.eq_ignore_ascii_case(b"true") || value == b"1";
            match (&*shown(&name).to_ascii_uppercase(), &node) {
                ("WEIGHT", _) => {
                    weight = converted("$weight", number(&value).filter(|it| *it >= 0.0))?
                }
                ("SLOP", _) => {
                    proximity.slop = converted("$slop", parse::<isize>(&value))?.try_into().ok()
                }
                ("INORDER", _) => proximity.is_ordered = is_true,
                ("PHONETIC", _) if is_true => return unsupported("$phonetic"),
                ("YIELD_DISTANCE_AS", Some(Node::Near(probe, _))) => {
                    self.query.probes[*probe].name = Some(value)
                }
                ("EF_RUNTIME", Some(Node::Near(probe, _))) => self.widen(*probe, &value),
                (option, _) if option == "PHONETIC" || TUNING.contains(&option) => {}
                _ => fail!("Invalid attribute {}", shown(&name)),
            }
            self.input.takes(";");
        }
        Ok(node.map(|node| Node::Weighted(weight, self.phrase(node, proximity).into())))
    }
}
