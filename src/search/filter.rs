//! The `FILTER` of an index, which selects its documents.
//!
//! Log entries parse it, so the accepted expressions can only change with a cluster version.

use std::fmt;

use kvorum_protocol::limits::EXPRESSION_BYTES_MAX;

use crate::pipeline::Expression;
use crate::value::Value;
use crate::{Error, Result, shown};

/// The limit of a filter grows by this multiple of its properties, so that large documents pass.
const PASSES: usize = 64;

pub struct Filter {
    pub text: Vec<u8>,
    expression: Expression,
    /// The properties that it uses.
    pub names: Vec<Vec<u8>>,
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.text.escape_ascii())
    }
}

impl Filter {
    pub fn parse(text: &[u8]) -> Result<Filter> {
        const PROPERTIES_MAX: usize = 128;
        let mut names: Vec<Vec<u8>> = Vec::new();
        let expression = Expression::parse_strict(text, &mut |name| {
            if let Some(at) = names.iter().position(|it| it == name) {
                return Ok(at);
            }
            if names.len() == PROPERTIES_MAX {
                fail!("ERR over {PROPERTIES_MAX} properties at `{}`", shown(name));
            }
            names.push(name.into());
            Ok(names.len() - 1)
        })
        .map_err(|Error(text)| {
            Error(format!("{}; check the index's FILTER", text.trim_end_matches(" near ")))
        })?;
        Ok(Filter { text: text.into(), expression, names })
    }

    /// As in Redis, a document does not pass if the expression fails. Adds the bytes that it has
    /// processed to `bytes`.
    pub fn passes(
        &self,
        load: impl FnMut(&[u8]) -> Result<Value<'static>>,
        bytes: &mut usize,
    ) -> bool {
        let row: Result<Vec<_>> = self.names.iter().map(Vec::as_slice).map(load).collect();
        *bytes += row.iter().flatten().map(Value::bytes).sum::<usize>();
        let max = EXPRESSION_BYTES_MAX + PASSES * *bytes;
        row.and_then(|row| self.expression.test_within(max, &row, bytes)).unwrap_or(false)
    }
}
