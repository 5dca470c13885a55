//! The definitions of all indexes, which are one replicated record.
//!
//! For each index, the record has two RESP arrays of bulk strings: its name and its aliases, and
//! the arguments of `FT.CREATE` after the name, followed by the fields of each `FT.ALTER`.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{SEARCH_CATALOG_BYTES_MAX, SEARCH_INDEXES_MAX};
use kvorum_protocol::resp::{Reply, Token, Tokenizer, Version};

use crate::schema::{Schema, bounded};
use crate::{Result, check_limit};

/// The definitions, in the order of their creation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog<'a>(pub Vec<Definition<'a>>);

/// The definition of one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its further names.
    pub aliases: Vec<&'a [u8]>,
    /// The input of [`Schema::parse`].
    pub words: Vec<&'a [u8]>,
}

impl<'a> Definition<'a> {
    /// Adds the fields of `FT.ALTER`.
    ///
    /// # Errors
    /// They are invalid.
    pub fn add_fields(&mut self, rules: Rules, words: &[&'a [u8]]) -> Result {
        let mut altered = Schema::parse(&self.words)?;
        let former = altered.fields.len();
        altered.add_fields(words)?;
        if rules.checks_index_paths {
            altered.check_paths(former)?;
        }
        self.words.extend(words);
        bounded(&self.words)?;
        match Schema::parse(&self.words) {
            Ok(joined)
                if joined
                    .fields
                    .iter()
                    .map(|it| &it.name)
                    .eq(altered.fields.iter().map(|it| &it.name)) =>
            {
                Ok(())
            }
            _ => fail!("The first new field has the name of an option; add it after another one"),
        }
    }

    /// Whether it has all the fields that these arguments name.
    pub fn has_fields(&self, words: &[&[u8]]) -> bool {
        Schema::parse(&self.words).is_ok_and(|own| {
            let mut new = Schema { fields: Vec::new(), ..own.clone() };
            new.add_fields(words).is_ok()
                && new.fields.iter().all(|it| own.field(&it.name).is_some())
        })
    }
}

impl<'a> Catalog<'a> {
    /// The key of the record among the replicated settings. It is absent without an index.
    pub const KEY: &'static [u8] = b"search-indexes";

    /// Decodes a record up to its first invalid definition.
    pub fn decode(record: &'a [u8]) -> Catalog<'a> {
        let mut lists = lists(record);
        Catalog(Vec::from_iter(std::iter::from_fn(|| {
            let (mut aliases, words) = (lists.next()?, lists.next()?);
            Some(Definition { name: aliases.remove(0), aliases, words })
        })))
    }

    /// Returns the record.
    ///
    /// # Errors
    /// It exceeds a limit.
    pub fn encode(&self) -> Result<Vec<u8>> {
        check_limit("indexes", self.0.len(), SEARCH_INDEXES_MAX)?;
        let mut record = Vec::new();
        let mut reply = Reply::new(&mut record, Version::Resp2);
        for Definition { name, aliases, words } in &self.0 {
            for list in [&[&[*name], &aliases[..]].concat(), words] {
                reply.array(list.len());
                list.iter().for_each(|word| reply.bulk(word));
            }
        }
        check_limit("bytes of definitions", record.len(), SEARCH_CATALOG_BYTES_MAX).map(|()| record)
    }

    /// Returns the commands that create the indexes, and then their aliases.
    pub fn commands(&self) -> Vec<Vec<&'a [u8]>> {
        let indexes = self.0.iter().map(|it| [&[b"FT.CREATE", it.name], &it.words[..]].concat());
        let aliases = self
            .0
            .iter()
            .flat_map(|it| it.aliases.iter().map(|alias| vec![b"FT.ALIASADD", *alias, it.name]));
        indexes.chain(aliases).collect()
    }

    /// Returns the position of the index with this name, or else with this alias.
    pub fn position(&self, name: &[u8]) -> Option<usize> {
        let by_alias = || self.0.iter().position(|it| it.aliases.contains(&name));
        self.0.iter().position(|it| it.name == name).or_else(by_alias)
    }
}

/// Yields the RESP arrays of bulk strings in a record, up to the first invalid or empty one.
pub(crate) fn lists(record: &[u8]) -> impl Iterator<Item = Vec<&[u8]>> {
    let mut tokens = Tokenizer::new(record);
    std::iter::from_fn(move || {
        let Token::Array(count @ 1..) = tokens.token()? else { return None };
        let word =
            |_| if let Token::Bulk(len) = tokens.token()? { tokens.string(len) } else { None };
        (0..count).map(word).collect()
    })
}
