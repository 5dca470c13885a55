//! The hashes of Redis 8.10 that store their field names apart from their values, in a *template*.
//!
//! An RDB file has one record for each template: an id, a count and the names. Its hashes refer to
//! the id. A payload has its own names instead: 0 and a listpack, or 1, a count and strings.
//!
//! The values are either strings, or a listpack whose first entry is the id.

use std::collections::BTreeMap;

use super::containers::{Container as _, Listpack};
use super::reader::{Budget, Reader};
use super::writer::put_length;
use super::{Error, Result, check_limit, ensure};

/// The most memory for the templates of one file.
const BYTES_MAX: usize = 1 << 30;

/// The memory of a template beside its names.
const OVERHEAD_BYTES: usize = 96;

/// The forms of a payload's own names.
const PACKED_NAMES: u64 = 0;
const COUNTED_NAMES: u64 = 1;

/// The layout of a hash with a template.
#[derive(Clone, Copy)]
pub(super) struct Form {
    /// The names are in an earlier record.
    pub(super) is_shared: bool,
    /// The values are in a listpack.
    pub(super) is_packed: bool,
}

/// The templates of an RDB file.
#[derive(Default)]
pub struct Templates {
    by_id: BTreeMap<u64, Names>,
    bytes: usize,
}

impl Templates {
    /// Reads the record of a template.
    pub fn read(&mut self, reader: &mut Reader<'_>) -> Result {
        let (id, names) = (reader.length()?, Names::counted(reader)?);
        self.bytes += names.0.capacity() + OVERHEAD_BYTES;
        check_size(self.bytes)?;
        ensure(self.by_id.insert(id, names).is_none())
    }

    /// Reads a hash, and calls `visit` with the name and the value of each field.
    pub(super) fn read_hash<'a>(
        &self,
        reader: &mut Reader<'a>,
        form: Form,
        mut visit: impl FnMut(&mut Reader<'a>, &[u8], &[u8]) -> Result,
    ) -> Result {
        let own = (!form.is_shared).then(|| Names::of_payload(reader)).transpose()?;
        let names = |id| own.as_ref().or(self.by_id.get(&id)).ok_or(Error::Malformed);
        if !form.is_packed {
            let id = if form.is_shared { reader.length()? } else { 0 };
            return names(id)?.for_each(|name| {
                let value = reader.string()?;
                visit(reader, name, &value)
            });
        }
        let bytes = reader.string()?;
        if reader.deferred().is_some() {
            return Ok(());
        }
        let mut values = Listpack::open(&bytes)?;
        names(values.number()?)?.for_each(|name| visit(reader, name, &values.entry()?))?;
        ensure(values.has_ended()?)
    }
}

/// The names of a template, as uncompressed strings.
#[derive(Default)]
struct Names(Vec<u8>);

impl Names {
    fn of_payload(reader: &mut Reader<'_>) -> Result<Names> {
        match reader.length()? {
            PACKED_NAMES => Names::packed(reader),
            COUNTED_NAMES => Names::counted(reader),
            _ => Err(Error::Malformed),
        }
    }

    fn packed(reader: &mut Reader<'_>) -> Result<Names> {
        let (bytes, mut names) = (reader.string()?, Names::default());
        reader.deferred().map_or(Ok(()), Err)?;
        let mut entries = Listpack::open(&bytes)?;
        while let Some(name) = entries.next()? {
            names.push(reader, &name)?;
        }
        Ok(names)
    }

    fn counted(reader: &mut Reader<'_>) -> Result<Names> {
        let mut names = Names::default();
        for _ in 0..reader.length()? {
            let name = reader.string()?;
            names.push(reader, &name)?;
        }
        Ok(names)
    }

    fn push(&mut self, reader: &mut Reader<'_>, name: &[u8]) -> Result {
        // A name that the reader has skipped would be empty in every hash with this template.
        reader.deferred().map_or(Ok(()), Err)?;
        reader.budget.count_element()?;
        check_size(self.0.len() + name.len())?;
        put_length(name.len() as u64, &mut self.0);
        self.0.extend_from_slice(name);
        Ok(())
    }

    fn for_each(&self, mut visit: impl FnMut(&[u8]) -> Result) -> Result {
        let mut budget = Budget::new(0, 0);
        let mut names = Reader::new(&self.0, &mut budget);
        while names.peek().is_some() {
            visit(&names.string()?)?;
        }
        Ok(())
    }
}

fn check_size(bytes: usize) -> Result {
    check_limit("size of the hash templates", bytes, BYTES_MAX)
}
