//! JSON documents as canonical text, which paths scan and edits splice.
//!
//! Internal crate, no stable API.
//!
//! *Canonical* text has no whitespace and no repeated names. It escapes only `"`, `\` and control
//! characters, and has the shortest digits of each [`Number`]. Members keep their order.
//!
//! Log entries run this code, and snapshots contain its output. So its results, including errors
//! and the [`Work`] that it counts, can only change with a cluster version. That rules out JSON
//! libraries, whose output differs between releases, and those for RFC 9535, from which the paths
//! of Redis differ.
//!
//! A command on a large document runs on an [`Excerpt`], which has only the values that its path
//! can reach. An [`Outline`] finds those without a scan, and takes the result as a [`Splice`].

mod edit;
mod number;
mod outline;
mod parse;
mod path;
mod precision;
mod print;
mod value;

pub use edit::{Edits, merge};
use kvorum_protocol::limits::{
    COMBINED_BYTES_MAX, JSON_DEPTH_MAX, JSON_MATCHES_MAX, JSON_WORK_MIN, VALUE_BYTES_MAX,
};
pub use number::Number;
pub use outline::{Node, OUTLINED_BYTES_MIN, Outline, Splice};
pub use parse::{Document, put_string};
pub use path::{Excerpt, Match, Need, Path, Patterns};
pub use precision::Precision;
pub use print::Layout;
pub use value::{Json, Type};

/// The reason why a text or a path is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not JSON.
    #[error("{0} at line {1} column {2}")]
    Syntax(&'static str, usize, usize),
    /// The path is malformed.
    #[error("invalid JSON path: {0} at position {1}")]
    Path(&'static str, usize),
    /// A regular expression exceeds a limit.
    #[error("{0}")]
    Pattern(&'static str),
    /// A number does not fit the float type of this name.
    #[error("value out of range for {0}")]
    OutOfRange(&'static str),
    /// The document would have too many levels.
    #[error("the document is over the limit of {JSON_DEPTH_MAX} levels")]
    TooDeep,
    /// The document would be too long.
    #[error("the document is over the limit of {VALUE_BYTES_MAX} bytes")]
    TooLarge,
    /// The path selects too many values.
    #[error("the path is over the limit of {JSON_MATCHES_MAX} matches")]
    TooManyMatches,
    /// The command has used up its [`Work`].
    #[error("the command is over the limit of {0} bytes to scan; use a simpler path")]
    TooMuchWork(usize),
}

/// The result of an operation on a document.
pub type Result<T = ()> = std::result::Result<T, Error>;

/// Counts the bytes that one command scans. A short path such as `$..*..*` can multiply them.
#[derive(Debug, Default)]
pub struct Work {
    done: usize,
    document_bytes: usize,
}

impl Work {
    /// The cost of visiting a value, beyond its bytes.
    const VALUE_BYTES: usize = 16;

    /// The number of passes over its documents that a command may always make.
    const PASSES: usize = 64;

    /// Raises the limit for a document that the command reads.
    pub fn allow(&mut self, document_bytes: usize) {
        self.document_bytes += document_bytes;
    }

    /// Returns the work so far.
    pub fn done(&self) -> usize {
        self.done
    }

    /// Counts the visit of a value.
    ///
    /// # Errors
    /// The limit is exceeded.
    #[inline]
    pub fn spend(&mut self, bytes: usize) -> Result {
        self.done = self.done.saturating_add(bytes).saturating_add(Self::VALUE_BYTES);
        let limit = COMBINED_BYTES_MAX.min(JSON_WORK_MIN + Self::PASSES * self.document_bytes);
        if self.done <= limit { Ok(()) } else { Err(Error::TooMuchWork(limit)) }
    }
}

#[cfg(test)]
mod tests;
