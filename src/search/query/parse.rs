//! Parses the operators and the words of a query; `clauses` has the other kinds of fields.
//!
//! In dialect 2, a space binds more tightly than `|`, and `-`, `~` and a text field apply to one
//! operand. In dialect 1, `|` binds more tightly, but adjacent plain words are one operand. There,
//! a text field applies to a union, and `-` and `~` apply to an intersection.
//!
//! A stop word is `None`, which its operators ignore.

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
}

impl Query {
    pub fn parse(text: &[u8], schema: &Schema, options: Options<'_>) -> Result<Query> {
        check_limit("bytes of a query", text.len(), QUERY_BYTES_MAX)?;
        let scope = Scope { fields: options.fields, stems: options.stems, depth: 0 };
        let (input, query) = (Scanner { text, at: 0 }, Query::default());
        let mut parser = Parser { input, schema, options, query, operands: 0, bytes: text.len() };
        let root = if parser.next().is_empty() { None } else { parser.expression(scope)? };
        if parser.input.takes("=>") {
            parser.nearest()?;
        }
        if !parser.next().is_empty() {
            return parser.input.error();
        }
        // The star before `KNN` adds nothing to the score.
        if parser.query.nearest.is_none() || !matches!(root, Some(Node::All)) {
            parser.options.filters.push(root.unwrap_or_default());
        }
        Ok(Query {
            root: combine(parser.options.filters, Node::And).unwrap_or(Node::All),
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
                rest @ [b'\'', b'\'', ..] if !self.options.is_dialect_1 => return rest,
                [byte, ..] if b"!#&'+,./<=>?^`".contains(byte) || byte.is_ascii_control() => {
                    self.input.at += 1
                }
                rest => return rest,
            }
        }
    }

    fn expression(&mut self, scope: Scope) -> Result<Option<Node>> {
        if self.options.is_dialect_1 { self.intersection(scope, b"") } else { self.union(scope) }
    }

    fn union(&mut self, scope: Scope) -> Result<Option<Node>> {
        let mut any = Vec::new();
        loop {
            any.extend(match self.options.is_dialect_1 {
                true => self.adjacent_words(scope)?,
                false => self.intersection(scope, b"")?,
            });
            self.next();
            if !self.input.takes("|") {
                return Ok(combine(any, Node::Or));
            }
        }
    }

    /// It also ends before a factor that starts with one of the `ends`.
    fn intersection(&mut self, scope: Scope, ends: &[u8]) -> Result<Option<Node>> {
        let mut all = Vec::from_iter(self.factor(scope)?);
        while self.next().first().is_some_and(|it| !b")|=".contains(it) && !ends.contains(it)) {
            all.extend(self.factor(scope)?);
        }
        Ok(combine(all, Node::And).map(|all| self.phrase(all, self.options.proximity)))
    }

    /// Parses a part of an intersection.
    pub fn factor(&mut self, scope: Scope) -> Result<Option<Node>> {
        if self.options.is_dialect_1 { self.union(scope) } else { self.operand(scope) }
    }

    /// Parses an operand. If it is a plain word, also parses those that follow it.
    fn adjacent_words(&mut self, scope: Scope) -> Result<Option<Node>> {
        let is_plain = |text| {
            let mut ahead = Scanner { text, at: 0 };
            !ahead.word().is_empty() && text.get(ahead.at) != Some(&b'*')
        };
        if !is_plain(self.next()) {
            return self.operand(scope);
        }
        let mut all = Vec::new();
        while is_plain(self.next()) {
            all.extend(self.operand(scope)?);
        }
        Ok(combine(all, Node::And).map(|all| self.phrase(all, self.options.proximity)))
    }

    pub fn count_operand(&mut self) -> Result {
        self.operands += 1;
        check_limit("terms", self.operands, QUERY_TERMS_MAX)
    }

    fn operand(&mut self, scope: Scope) -> Result<Option<Node>> {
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
            let inner = match (self.options.is_dialect_1, rest[0]) {
                (true, b'-') => self.intersection(scope, b"-~\""),
                (true, _) => self.intersection(scope, b"~"),
                (false, _) => self.operand(scope),
            };
            inner?.map(Box::new).map(if rest[0] == b'-' { Node::Not } else { Node::Optional })
        } else if self.input.takes("(") {
            let inner = self.expression(scope)?;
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
        if self.input.takes("''") {
            return self.word(b"", scope);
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
        if word.is_ascii() {
            return self.word_or_pattern(&word, form, scope);
        }
        // A text is also divided at typographic marks, which the scanner takes as parts of a word.
        let (spans, mut all) = (Vec::from_iter(text::spans(&word, |_| false)), Vec::new());
        for (at, span) in spans.iter().enumerate() {
            let (is_first, is_last) = (at == 0, at + 1 == spans.len());
            let form = match form {
                Some(Form::Prefix) => affix(false, is_last),
                Some(Form::Suffix) => affix(is_first, false),
                Some(Form::Infix) => affix(is_first, is_last),
                form => form,
            };
            if !is_first {
                self.count_operand()?;
            }
            all.extend(self.word_or_pattern(span, form, scope)?);
        }
        Ok(combine(all, Node::And).map(|all| self.phrase(all, self.options.proximity)))
    }

    fn word_or_pattern(
        &mut self,
        word: &[u8],
        form: Option<Form>,
        scope: Scope,
    ) -> Result<Option<Node>> {
        let of = |slot, form| pattern(slot, scope.fields, text::fold(word).into(), form);
        match form {
            // Redis also compares the stems, whose marker counts as one edit.
            Some(form @ Form::Fuzzy(edits)) => Ok(Some(Node::Or(vec![
                of(Slot::WORD, form)?,
                of(Slot::STEM, Form::Fuzzy(edits - 1))?,
            ]))),
            Some(form) => of(Slot::WORD, form).map(Some),
            None => self.word(word, scope),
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
        let keeps_empty = |it: &Field| it.mask() & fields != 0 && it.has(Flag::IndexEmpty);
        if word.is_empty() && fields != Mask::MAX && !schema.fields.iter().any(keeps_empty) {
            return Err(NO_EMPTY.into());
        }
        if self.options.has_stopwords && schema.stopwords.contains(&*word) {
            return Ok(None);
        }
        let mut forms = vec![self.term(Slot::WORD, fields, &word)];
        if stems {
            let stem = self.options.language.stem(&word);
            forms.push(self.term(Slot::STEM, fields, stem.as_deref().unwrap_or(&word)));
            forms.extend(stem.map(|stem| self.term(Slot::WORD, fields, &stem)));
        }
        Ok(combine(forms, Node::Or))
    }

    pub fn term(&mut self, slot: Slot, fields: Mask, text: &[u8]) -> Node {
        self.query.terms.push(Term { slot, fields, text: text.into(), id: None, rarity: 0.0 });
        Node::Term(self.query.terms.len() - 1)
    }

    /// Requires the words of an intersection to be close to each other.
    pub fn phrase(&mut self, node: Node, proximity: Proximity) -> Node {
        let mut words = Vec::new();
        if matches!(node, Node::And(_)) && proximity != Proximity::default() {
            self.query.words(&node, &mut words);
        }
        if words.len() > 1 { Node::Phrase(node.into(), proximity) } else { node }
    }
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
        _ => Node::Pattern(slot, fields, Pattern::new(text, form), Box::default()),
    })
}
