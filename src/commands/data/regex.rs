//! Regular expressions with limits that are the same on all nodes.

use std::collections::BTreeMap;

use kvorum_json::{Error, Work};
use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};

use crate::command_error::Checked;
use crate::command_error::CommandError::{OutOfSteps, Words};

/// The limit of Redis.
const REGEX_BYTES_MAX: usize = 2048;

/// The highest [`weight`] of all regular expressions in a command. The library's own limits count
/// bytes of memory, which could differ between the nodes that run a script.
const REGEX_WEIGHT_MAX: usize = 1 << 14;

/// The weight of a range of characters beyond ASCII, which becomes many sequences of bytes.
const UNICODE_RANGE_WEIGHT: usize = 64;

/// The memory in which the regular expressions of a command cache their states.
pub(super) const CACHE_BYTES: usize = 8 << 20;

/// The work of compiling one unit of weight, in bytes that could be copied in the same time.
const COMPILE_WORK: usize = 4 << 10;

/// Returns the number of parts in an expression whose repetitions are written out.
fn weight(expression: &Hir) -> usize {
    let parts = expression.kind().subs().iter().map(weight).fold(1, usize::saturating_add);
    match expression.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(Class::Bytes(class)) => class.ranges().len().max(1),
        HirKind::Class(Class::Unicode(class)) => {
            class.ranges().len().max(1) * if class.is_ascii() { 1 } else { UNICODE_RANGE_WEIGHT }
        }
        HirKind::Repetition(it) => parts.saturating_mul(it.max.unwrap_or(it.min).max(1) as usize),
        _ => parts,
    }
}

/// Compiles the expressions of one command.
#[derive(Default)]
pub(super) struct Compiler {
    pub ignores_case: bool,
    /// The weight of the expressions so far.
    pub weight: usize,
}

impl Compiler {
    /// Returns the expression and its weight, which is the work of searching one byte. Returns
    /// `None` if the pattern is invalid.
    pub(super) fn compile(
        &mut self,
        pattern: &[u8],
        cache_bytes: usize,
        charge: &mut dyn FnMut(usize) -> Checked,
    ) -> Checked<Option<(Regex, usize)>> {
        match pattern.len() {
            0 => return Err(Words("ERR regular expression is empty")),
            1..=REGEX_BYTES_MAX => charge(pattern.len() * COMPILE_WORK)?,
            _ => return Err(Words("ERR regular expression is too long, maximum is 2048 bytes")),
        }
        let escape = |byte: &u8| match byte.is_ascii() {
            true => char::from(*byte).to_string(),
            false => byte.escape_ascii().to_string(),
        };
        let mut parser = ParserBuilder::new();
        parser.unicode(false).utf8(false).dot_matches_new_line(true).nest_limit(64);
        let mut parser = parser.case_insensitive(self.ignores_case).build();
        let pattern: String = pattern.iter().map(escape).collect();
        let Ok(expression) = parser.parse(&pattern) else { return Ok(None) };
        let weight = weight(&expression);
        self.weight = self.weight.saturating_add(weight);
        if self.weight > REGEX_WEIGHT_MAX {
            return Err(Words(
                "ERR regular expression is too complex; use fewer repetitions or RE predicates",
            ));
        }
        charge(weight * COMPILE_WORK)?;
        // Each state of a search would have a position for every group.
        let config = Regex::config().which_captures(WhichCaptures::Implicit).utf8_empty(false);
        let config = config.nfa_size_limit(None).hybrid_cache_capacity(cache_bytes);
        let regex = Regex::builder().configure(config).build_from_hir(&expression);
        Ok(regex.ok().map(|regex| (regex, weight)))
    }
}

/// The expressions of a JSON path, which can come from the document.
#[derive(Default)]
pub(super) struct Cache(BTreeMap<Vec<u8>, (Regex, usize)>);

impl Cache {
    const LEN_MAX: usize = 16;

    /// Implements [`kvorum_json::Patterns`].
    pub(super) fn test(
        &mut self,
        pattern: &[u8],
        text: &[u8],
        work: &mut Work,
    ) -> Result<bool, Error> {
        if pattern.is_empty() {
            return Ok(true);
        }
        if !self.0.contains_key(pattern) {
            let charge = &mut |bytes| work.spend(bytes / 2).map_err(|_| OutOfSteps);
            let compiled =
                match Compiler::default().compile(pattern, CACHE_BYTES / Self::LEN_MAX, charge) {
                    Ok(Some(compiled)) => compiled,
                    Err(Words(text)) => return Err(Error::Pattern(text)),
                    // As in Redis, an invalid expression matches nothing.
                    Ok(None) | Err(_) => return work.spend(0).map(|()| false),
                };
            (self.0.len() == Self::LEN_MAX).then(|| self.0.pop_last());
            self.0.insert(pattern.to_vec(), compiled);
        }
        let (regex, weight) = &self.0[pattern];
        work.spend(weight * text.len()).map(|()| regex.is_match(text))
    }
}
