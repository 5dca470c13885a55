//! The listpack of a stream's node.
//!
//! It begins with the numbers of live and of deleted entries, the number of *master fields*, their
//! names, and a 0. Each entry then has:
//!
//! 1. its flags;
//! 2. both parts of its id minus those of the master id, with wrapping;
//! 3. its values if it has the master fields, or else a count, and names and values;
//! 4. the number of listpack entries in 1 to 3.

use std::borrow::Cow;

use kvorum_collections::stream::{Block, StreamId, entry_bytes};

use crate::rdb::containers::{Container, Listpack, ListpackWriter};
use crate::rdb::reader::Reader;
use crate::rdb::writer::Writer;
use crate::rdb::{Result, check_limit, ensure};

const DELETED: usize = 1;
const HAS_MASTER_FIELDS: usize = 2;

/// The names and values of an entry.
pub type Fields<'a> = [(&'a [u8], &'a [u8])];

/// Returns the number that ends an entry.
fn footprint(fields: usize, has_master_fields: bool) -> usize {
    3 + if has_master_fields { fields } else { 1 + 2 * fields }
}

/// Calls `visit` for each live entry of a node.
pub(super) fn read(
    master: StreamId,
    listpack: &[u8],
    reader: &mut Reader<'_>,
    mut visit: impl FnMut(StreamId, &Fields<'_>) -> Result,
) -> Result {
    let node = &mut Listpack::open(listpack)?;
    let declared: [usize; 2] = [node.number()?, node.number()?];
    let (mut master_names, mut own) = (Vec::new(), Vec::new());
    strings(node.number()?, node, reader, &mut master_names)?;
    ensure(node.number::<u8>()? == 0)?;
    let mut live_and_deleted = [0, 0];
    while !node.has_ended()? {
        let flags: usize = node.number()?;
        ensure(flags <= DELETED | HAS_MASTER_FIELDS)?;
        let ms = master.ms.wrapping_add_signed(node.number()?);
        let id = StreamId { ms, seq: master.seq.wrapping_add_signed(node.number()?) };
        let has_master_fields = flags & HAS_MASTER_FIELDS != 0;
        let fields: Vec<_> = if has_master_fields {
            reader.budget.inflate(master_names.iter().map(|name| name.len()).sum())?;
            strings(master_names.len(), node, reader, &mut own)?;
            master_names.iter().zip(&own).map(|(name, value)| (&**name, &**value)).collect()
        } else {
            strings(node.number::<usize>()?.saturating_mul(2), node, reader, &mut own)?;
            own.as_chunks::<2>().0.iter().map(|pair| (&*pair[0], &*pair[1])).collect()
        };
        ensure(node.number::<usize>()? == footprint(fields.len(), has_master_fields))?;
        live_and_deleted[flags & DELETED] += 1;
        if flags & DELETED == 0 {
            check_limit(
                "stream entry",
                entry_bytes(fields.iter().copied()),
                reader.limits().record,
            )?;
            visit(id, &fields)?;
        }
    }
    ensure(live_and_deleted == declared)
}

/// Replaces `out` with the names or values of one entry.
fn strings<'a>(
    count: usize,
    node: &mut Listpack<'a>,
    reader: &mut Reader<'_>,
    out: &mut Vec<Cow<'a, [u8]>>,
) -> Result {
    out.clear();
    for at in 0..count {
        // Each string counts as at least 4 bytes of an entry.
        check_limit("stream entry", 4 * at, reader.limits().record)?;
        reader.budget.count_element()?;
        out.push(node.entry()?);
    }
    Ok(())
}

/// Writes a block as a node, whose master id and fields are those of the first entry.
pub(super) fn write(writer: &mut Writer, block: Block<'_>) -> Result {
    let master = block.entries().next().expect("a block is never empty");
    let mut node = ListpackWriter::new(writer.dialect);
    [block.entry_count(), 0, master.field_count()].into_iter().for_each(|it| node.count(it));
    master.fields().for_each(|(name, _)| node.string(name));
    node.count(0);
    for entry in block.entries() {
        let has_master_fields = entry.has_names_of(master);
        node.count(if has_master_fields { HAS_MASTER_FIELDS } else { 0 });
        node.integer(entry.id.ms.wrapping_sub(master.id.ms).cast_signed());
        node.integer(entry.id.seq.wrapping_sub(master.id.seq).cast_signed());
        if !has_master_fields {
            node.count(entry.field_count());
        }
        for (name, value) in entry.fields() {
            if !has_master_fields {
                node.string(name);
            }
            node.string(&value);
        }
        node.count(footprint(entry.field_count(), has_master_fields));
    }
    writer.string(&master.id.to_bytes())?;
    node.finish(writer)
}
