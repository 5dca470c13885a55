//! Parses the operators and the words of a query; `clauses` has the other kinds of fields.
//!
//! In dialect 1, `-`, `~` and a text field apply to all that follows them. In dialect 2, they apply
//! to one operand. A stop word is `None`, which its operators ignore.

use kvorum_protocol::limits::{
    QUERY_BYTES_MAX, QUERY_DEPTH_MAX, QUERY_PATTERN_BYTES_MAX, QUERY_TERMS_MAX,
};

use super::{Mask, Node, Options, Proximity, Query, Term};
use crate::index::Slot;
use crate::schema::{Field, Flag, Schema};
use crate::text::{self, Form, Pattern};
use crate::words::{Scanner, is_in_word, unescape};
use crate::{Result, check_limit, shown};

/// As in Redis, a shorter prefix, suffix or infix matches nothing.
const AFFIX_BYTES_MIN: usize = 2;

pub(super) const NO_EMPTY: &str =
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";

pub(super) struct Parser<'a> {
    pub input: Scanner<'a>,
    pub schema: &'a Schema,
    pub options: Options<'a>,
    pub query: Query,
    operands: usize,
    /// The size of the text, with its parameters so far.
    bytes: usize,
}

/// The effects of the enclosing operators.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    pub fields: Mask,
    stems: bool,
    depth: usize,
    /// Whether the next field ends the operands, as it does those of a field in dialect 1.
    pub ends_at_field: bool,
}

impl Query {
    pub fn parse(text: &[u8], schema: &Schema, options: Options<'_>) -> Result<Query> {
        check_limit("bytes of a query", text.len(), QUERY_BYTES_MAX)?;
        let scope =
            Scope { fields: options.fields, stems: options.stems, depth: 0, ends_at_field: false };
        let (input, query) = (Scanner { text, at: 0 }, Query::default());
        let mut parser = Parser { input, schema, options, query, operands: 0, bytes: text.len() };
        let root = if parser.next().is_empty() { None } else { parser.union(scope)? };
        if parser.input.takes("=>") {
            parser.nearest()?;
        }
        if !parser.next().is_empty() {
            return parser.input.error();
        }
        parser.options.filters.push(root.unwrap_or_default());
        Ok(Query {
            root: combine(parser.options.filters, Node::And).unwrap_or_default(),
            ..parser.query
        })
    }
}

pub(super) fn combine(mut nodes: Vec<Node>, operator: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(operator(nodes)) } else { nodes.pop() }
}

impl<'a> Parser<'a> {
    /// Skips the punctuation that has no meaning, and returns the remaining text.
    fn next(&mut self) -> &'a [u8] {
        loop {
            match self.input.rest() {
                rest @ [b'=', b'>', ..] => return rest,
                [byte, ..] if b"!#&'+,./<=>?^`".contains(byte) || byte.is_ascii_control() => {
                    self.input.at += 1
                }
                rest => return rest,
            }
        }
    }

    fn is_at_end(&mut self, scope: Scope) -> bool {
        let rest = self.next();
        matches!(rest, [] | [b')' | b'|' | b'=', ..])
            || scope.ends_at_field && starts_with_field(rest)
    }

    pub fn union(&mut self, scope: Scope) -> Result<Option<Node>> {
        let mut alternatives = Vec::new();
        loop {
            let mut all = Vec::from_iter(self.operand(scope)?);
            while !self.is_at_end(scope) {
                all.extend(self.operand(scope)?);
            }
            alternatives
                .extend(combine(all, Node::And).map(|it| self.phrase(it, self.options.proximity)));
            if scope.ends_at_field && starts_with_field(self.next()) || !self.input.takes("|") {
                return Ok(combine(alternatives, Node::Or));
            }
        }
    }

    pub fn count_operand(&mut self) -> Result {
        self.operands += 1;
        check_limit("terms", self.operands, QUERY_TERMS_MAX)
    }

    pub fn operand(&mut self, scope: Scope) -> Result<Option<Node>> {
        let scope = Scope { depth: scope.depth + 1, ..scope };
        check_limit("levels", scope.depth, QUERY_DEPTH_MAX)?;
        self.count_operand()?;
        let rest = self.next();
        let node = if !rest.starts_with(b"-") && rest.first().is_some_and(|it| is_in_word(*it)) {
            self.text(scope)?
        } else if let Some(number) = self.input.decimal() {
            self.word(number, scope)?
        } else if self.input.takes("-") || self.input.takes("~") {
            // As in Redis, these words are not stemmed.
            let scope = Scope { stems: false, ..scope };
            let inner =
                if self.options.is_dialect_1 { self.union(scope) } else { self.operand(scope) };
            inner?.map(Box::new).map(if rest[0] == b'-' { Node::Not } else { Node::Optional })
        } else if self.input.takes("(") {
            let inner = self.union(Scope { ends_at_field: false, ..scope })?;
            self.input.expect(")").map(|()| inner)?
        } else if self.input.takes("@") {
            self.field(scope)?
        } else {
            self.text(scope)?
        };
        self.attributes(node)
    }

    /// Parses a word, a pattern, a phrase, `*` or `ismissing`.
    fn text(&mut self, scope: Scope) -> Result<Option<Node>> {
        if self.input.takes("ismissing(") {
            return self.missing().map(Some);
        }
        if self.input.takes("\"") {
            let (quoted, mut all) = (self.input.quoted("\"")?, Vec::new());
            for word in text::words(quoted).chain(quoted.is_empty().then(|| quoted.into())) {
                self.count_operand()?;
                all.extend(self.word(&word, Scope { stems: false, ..scope })?);
            }
            let exact = Proximity { slop: Some(0), is_ordered: true };
            return Ok(combine(all, Node::And).map(|all| self.phrase(all, exact)));
        }
        let (word, form) = if self.input.takes("w'") {
            (self.wildcard()?, Some(Form::Wildcard))
        } else if let Some(marks) = ["%%%", "%%", "%"].into_iter().find(|it| self.input.takes(it)) {
            let word = self.atom()?;
            (self.input.expect(marks).map(|()| word)?, Some(Form::Fuzzy(marks.len())))
        } else {
            let has_start = self.input.takes("*");
            let is_next = |it: &Scanner<'_>, test: fn(u8) -> bool| {
                it.text.get(it.at).is_some_and(|it| test(*it))
            };
            if has_start && !is_next(&self.input, |it| is_in_word(it) || b"$\\".contains(&it)) {
                return Ok(Some(Node::All));
            }
            let word = self.atom()?;
            (word, affix(has_start, is_next(&self.input, |it| it == b'*') && self.input.takes("*")))
        };
        match form {
            Some(form) => {
                pattern(Slot::WORD, scope.fields, text::fold(&word).into(), form).map(Some)
            }
            None => self.word(&word, scope),
        }
    }

    /// Takes a parameter, a number or a word.
    pub fn atom(&mut self) -> Result<Vec<u8>> {
        if self.input.takes("$") {
            let name = self.input.word();
            return self.parameter(name).map(Vec::from);
        }
        match self.input.decimal().unwrap_or_else(|| self.input.word()) {
            [] => self.input.error(),
            word => Ok(unescape(word)),
        }
    }

    pub fn parameter(&mut self, name: &[u8]) -> Result<&'a [u8]> {
        let Some(value) = self.options.parameters.get(name) else {
            fail!("No such parameter `{}`", shown(name));
        };
        self.bytes += value.len();
        check_limit("bytes of a query", self.bytes, QUERY_BYTES_MAX).map(|()| *value)
    }

    /// Takes the rest of `w'pattern'`.
    pub fn wildcard(&mut self) -> Result<Vec<u8>> {
        let text = self.input.quoted("'")?;
        text.strip_prefix(b"$").map_or(Ok(text), |name| self.parameter(name)).map(Vec::from)
    }

    fn word(&mut self, word: &[u8], Scope { fields, stems, .. }: Scope) -> Result<Option<Node>> {
        let (word, schema) = (text::fold(word), self.schema);
        let any = |test: fn(&Field) -> bool| {
            schema.fields.iter().any(|it| it.mask() & fields != 0 && test(it))
        };
        if word.is_empty() && fields != Mask::MAX && !any(|it| it.has(Flag::IndexEmpty)) {
            return Err(NO_EMPTY.into());
        }
        if self.options.has_stopwords && schema.stopwords.contains(&*word) {
            return Ok(None);
        }
        let mut forms = vec![self.term(Slot::WORD, fields, &word)];
        if stems && any(|it| !it.has(Flag::NoStem)) {
            let stem = text::stem(&word);
            forms.push(self.term(Slot::STEM, fields, stem.as_deref().unwrap_or(&word)));
            forms.extend(stem.map(|stem| self.term(Slot::WORD, fields, &stem)));
        }
        Ok(combine(forms, Node::Or))
    }

    pub fn term(&mut self, slot: Slot, fields: Mask, text: &[u8]) -> Node {
        self.query.terms.push(Term { slot, fields, text: text.into(), id: None, rarity: None });
        Node::Term(self.query.terms.len() - 1)
    }

    /// Requires the words of an intersection to be close to each other.
    pub fn phrase(&mut self, node: Node, proximity: Proximity) -> Node {
        let groups = match &node {
            Node::And(all) if proximity != Proximity::default() => {
                Vec::from_iter(all.iter().filter_map(|it| self.alternatives(it)))
            }
            _ => return node,
        };
        self.query.has_phrases |= groups.len() > 1;
        if groups.len() > 1 { Node::Phrase(node.into(), groups, proximity) } else { node }
    }

    /// Returns the terms of a node that is a word, or a union of words.
    fn alternatives(&self, node: &Node) -> Option<Vec<usize>> {
        match node {
            Node::Term(term) if self.query.terms[*term].slot >= Slot::WORD => Some(vec![*term]),
            Node::Or(any) => Some(
                any.iter().map(|it| self.alternatives(it)).collect::<Option<Vec<_>>>()?.concat(),
            ),
            _ => None,
        }
    }
}

fn starts_with_field(text: &[u8]) -> bool {
    text.iter().take(QUERY_DEPTH_MAX).find(|byte| !b" |(-~".contains(byte)) == Some(&b'@')
}

/// Returns the form of a word with a star at its start or its end.
pub(super) fn affix(has_start: bool, has_end: bool) -> Option<Form> {
    match (has_start, has_end) {
        (true, true) => Some(Form::Infix),
        (true, false) => Some(Form::Suffix),
        (false, _) => has_end.then_some(Form::Prefix),
    }
}

pub(super) fn pattern(slot: Slot, fields: Mask, text: Vec<u8>, form: Form) -> Result<Node> {
    check_limit("bytes of a pattern", text.len(), QUERY_PATTERN_BYTES_MAX)?;
    Ok(match form {
        Form::Prefix | Form::Suffix | Form::Infix if text.len() < AFFIX_BYTES_MIN => Node::Nothing,
        _ => Node::Pattern(slot, fields, Pattern { text, form }),
    })
}
