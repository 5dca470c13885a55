//! Indexes hashes and JSON documents, and answers the queries of RediSearch.
//!
//! Internal crate, no stable API.
//!
//! Only the [`Catalog`] of definitions is replicated, so only `catalog`, `schema` and `filter` run
//! in log entries: the definitions that they accept can only change with a cluster version. An
//! [`Index`] is local to its node and is never saved, so tokens, stems and scores may change in any
//! release.
//!
//! | module | job |
//! |---|---|
//! | `words`, `value`, `text`, `geo`, `vector` | arguments, and the kinds of values |
//! | `schema`, `filter`, `catalog` | the definitions |
//! | `content` | reads the fields of a hash or a JSON document |
//! | `index` | each document's terms and numbers, and the way back from those to the documents |
//! | `codes` | the short codes of vectors, which find the probable neighbors |
//! | `query` | parses a query, finds its candidates, and tests a document |
//! | `pipeline` | the steps of an aggregation |
//! | `markup` | `HIGHLIGHT` and `SUMMARIZE` |
//! | `request` | the options of `FT.SEARCH`, `FT.AGGREGATE` and `FT.HYBRID` |
//! | `job` | executes a request in slices, while the index changes; cursors |
//! | `info` | `FT.INFO` |

/// Returns an [`Error`] from the function.
macro_rules! fail {
    ($($text:tt)*) => {
        return Err($crate::Error::new(format_args!($($text)*)))
    };
}

mod catalog;
mod codes;
mod content;
mod deletions;
mod filter;
mod geo;
mod index;
mod info;
mod job;
mod markup;
mod pipeline;
mod query;
mod request;
mod schema;
mod text;
mod value;
mod vector;
mod words;

pub use catalog::{Catalog, Definition};
pub use deletions::{Deletion, Deletions};
pub use index::{INDEXING_BYTES_MAX, INDEXING_BYTES_MIN, Index, Put, is_indexable};
pub use info::{NodeFacts, put_info, put_word};
pub use job::{Cursor, CursorCommand, Job, Output, Progress, Source};
pub use schema::Schema;

/// The server whose behaviour a client expects, where the two differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// RediSearch.
    #[default]
    Redis,
    /// Valkey's search module. It has only `DIALECT 2`, and replies with arrays in RESP3 too.
    Valkey,
}

impl Dialect {
    fn put_map(self, reply: &mut kvorum_protocol::resp::Reply<'_>, pairs: usize) {
        if self == Dialect::Valkey { reply.array(2 * pairs) } else { reply.map(pairs) }
    }
}

/// The text of an error reply. As in Redis, most have no code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(pub String);

impl Error {
    #[cold]
    fn new(text: std::fmt::Arguments<'_>) -> Error {
        Error(text.to_string())
    }

    /// Returns the error for a feature of Redis that is left out.
    pub fn unsupported(feature: &str) -> Error {
        Error(format!("ERR {feature} is not supported by kvorum's search"))
    }

    /// Returns the error for a user that may not access all keys of an index.
    pub fn denied() -> Error {
        "NOPERM the user may not access all keys of the index; it needs a rule such as ~PREFIX* \
         for each prefix, in database 0"
            .into()
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Error {
        Error(text.into())
    }
}

impl From<kvorum_json::Error> for Error {
    fn from(error: kvorum_json::Error) -> Error {
        Error(error.to_string())
    }
}

/// The result of a command.
pub type Result<T = ()> = std::result::Result<T, Error>;

/// Returns the start of a client's word, for an error.
pub fn shown(word: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

fn unsupported<T>(feature: &str) -> Result<T> {
    Err(Error::unsupported(feature))
}

fn check_limit(what: &str, count: usize, limit: usize) -> Result {
    if count > limit {
        fail!("ERR the search command is over the limit of {limit} {what}");
    }
    Ok(())
}
