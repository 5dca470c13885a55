//! Keys with a prefix, in order and page by page.

use kvorum_protocol::LogIndex;

use super::calls::{Calls, Versioned, wrong_answer};
use super::client::Client;
use super::error::{Error, ErrorKind};
use super::value::Value;

/// An iterator over keys and values in key order, from [`Calls::list`]. It stops after the first
/// error.
#[derive(Clone, Debug)]
pub struct List<'a>(Pages<'a>);

/// An iterator over keys in order, from [`Calls::list_keys`]. It stops after the first error.
#[derive(Clone, Debug)]
pub struct ListKeys<'a>(Pages<'a>);

#[derive(Clone, Debug)]
struct Pages<'a> {
    calls: Calls<'a>,
    prefix: Vec<u8>,
    has_values: bool,
    /// The last key received.
    after: Option<Vec<u8>>,
    /// More pages may follow.
    has_more: bool,
    page: Option<Page>,
}

/// One page of keys, read atomically.
#[derive(Clone, Debug)]
pub(super) struct Page {
    /// The log index that the page reflects.
    pub(super) version: LogIndex,
    /// More keys follow the last one.
    pub(super) has_more: bool,
    has_values: bool,
    words: std::vec::IntoIter<Value>,
}

impl Page {
    /// Fetches the keys that start with `prefix` and sort after `after`. `options` are extra
    /// command arguments. The page is at least as recent as the `min_version` of `calls`, on any
    /// server.
    pub(super) fn ask(
        calls: &Calls<'_>,
        prefix: &[u8],
        after: Option<&[u8]>,
        has_values: bool,
        options: &[&[u8]],
    ) -> Result<Page, Error> {
        let mut words = vec![b"LIST", prefix];
        words.extend(after.into_iter().flat_map(|after| [&b"AFTER"[..], after]));
        words.extend(has_values.then_some(&b"WITHVALUES"[..]));
        words.extend(options);
        let Value::Array(words) = calls.command(&words)? else { return Err(wrong()) };
        let mut words = words.into_iter();
        let (Some(Value::Integer(more)), Some(version)) = (words.next(), words.next()) else {
            return Err(wrong());
        };
        // An empty page must be the last, or the iteration would never end.
        let has_more = more == 1 && words.len() > 0;
        Ok(Page { version: index(&version)?, has_more, has_values, words })
    }

    /// The next key, with its value if that was asked for.
    pub(super) fn next(&mut self) -> Result<Option<(Vec<u8>, Versioned)>, Error> {
        let key = match self.words.next() {
            Some(Value::Bytes(key)) => key,
            Some(_) => return Err(wrong()),
            None => return Ok(None),
        };
        if !self.has_values {
            return Ok(Some((key, Versioned { version: LogIndex(0), value: Vec::new() })));
        }
        match (self.words.next(), self.words.next()) {
            (Some(version), Some(Value::Bytes(value))) => {
                Ok(Some((key, Versioned { version: index(&version)?, value })))
            }
            _ => Err(wrong()),
        }
    }

    /// The type of the key that [`next`](Page::next) has returned, in a listing `WITHTYPES`.
    pub(super) fn next_type(&mut self) -> Result<String, Error> {
        match self.words.next() {
            Some(Value::Bytes(name)) => String::from_utf8(name).map_err(|_| wrong()),
            _ => Err(wrong()),
        }
    }
}

impl<'a> Pages<'a> {
    fn new(calls: Calls<'a>, prefix: &[u8], has_values: bool) -> Pages<'a> {
        let prefix = prefix.to_vec();
        Pages { calls, prefix, has_values, after: None, has_more: true, page: None }
    }

    fn next(&mut self) -> Result<Option<(Vec<u8>, Versioned)>, Error> {
        loop {
            if let Some(page) = &mut self.page
                && let Some(found) = page.next()?
            {
                if page.words.len() == 0 {
                    self.after = Some(found.0.clone());
                }
                return Ok(Some(found));
            }
            if !self.has_more {
                return Ok(None);
            }
            let after = self.after.as_deref();
            let page = Page::ask(&self.calls, &self.prefix, after, self.has_values, &[])?;
            // Monotonic reads: no page is older than the previous one.
            let seen = &mut self.calls.options.min_version;
            *seen = (*seen).max(page.version);
            (self.has_more, self.page) = (page.has_more, Some(page));
        }
    }

    fn next_or_end(&mut self) -> Option<Result<(Vec<u8>, Versioned), Error>> {
        let next = self.next();
        if next.is_err() {
            (self.has_more, self.page) = (false, None);
        }
        next.transpose()
    }
}

fn wrong() -> Error {
    wrong_answer(ErrorKind::NotApplied)
}

fn index(value: &Value) -> Result<LogIndex, Error> {
    let number = value.as_integer().and_then(|number| u64::try_from(number).ok());
    number.map(LogIndex).ok_or_else(wrong)
}

impl Iterator for List<'_> {
    type Item = Result<(Vec<u8>, Versioned), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next_or_end()
    }
}

impl Iterator for ListKeys<'_> {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next_or_end()?.map(|(key, _)| key))
    }
}

impl<'a> Calls<'a> {
    /// Iterates over the keys that start with `prefix`, in byte order, with their values:
    ///
    /// ```no_run
    /// # fn main() -> Result<(), kvorum_client::Error> {
    /// # let client = kvorum_client::Client::connect(["127.0.0.1:6379"], Default::default())?;
    /// for found in client.list("config/") {
    ///     let (key, found) = found?;
    ///     println!("{} has {} bytes", key.escape_ascii(), found.value.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The iterator is lazy and fetches pages of up to 1 MiB. Each page is read atomically, and is
    /// at least as recent as the previous one.
    #[must_use]
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> List<'a> {
        List(Pages::new(*self, prefix.as_ref(), true))
    }

    /// Like `list`, without the values.
    #[must_use]
    pub fn list_keys(&self, prefix: impl AsRef<[u8]>) -> ListKeys<'a> {
        ListKeys(Pages::new(*self, prefix.as_ref(), false))
    }
}

impl Client {
    /// [`Calls::list`] under the client's options.
    #[must_use]
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> List<'_> {
        self.calls().list(prefix)
    }

    /// [`Calls::list_keys`] under the client's options.
    #[must_use]
    pub fn list_keys(&self, prefix: impl AsRef<[u8]>) -> ListKeys<'_> {
        self.calls().list_keys(prefix)
    }
}
