//! The items of a piece, which is a log entry of the target group.
//!
//! ```text
//! tag        contents                       meaning
//! 0 whole    item                           a key, a lease or a script, or a piece of a collection
//! 1 absent   u8 database, u16 length, key   the key or the lease does not exist
//! 2 part     u32 total, u32 offset, item    a part of a long string; the first has offset 0
//! 3 changes  u8 type, item                  a chunk of the changes of a large collection
//! ```
//!
//! Numbers are little-endian. An *item* is an [`EncodedItem`] with the source's version, in which
//! databases have the numbers that clients use. The item of a part or a chunk is a string. A long
//! opaque value arrives as the parts of a string, which an empty chunk then gives its type.

use kvorum_collections::Kind;
use kvorum_commands::load_command;
use kvorum_protocol::DecodeError;
use kvorum_protocol::limits::{DATABASES, LEASES, VALUE_BYTES_MAX};
use kvorum_protocol::shards::SlotSet;

use crate::store::leases::{Lock, Terms};
use crate::store::{EncodedItem, Fields, Form, slot_of};

const WHOLE: u8 = 0;
const ABSENT: u8 = 1;
const PART: u8 = 2;
const CHANGES: u8 = 3;

/// One item of a piece.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the table above describes the variants")]
pub enum MovedItem<'a> {
    Whole(EncodedItem<'a>),
    Absent { database: u8, key: &'a [u8] },
    Part { total: usize, at: usize, item: EncodedItem<'a> },
    Changes(Kind, EncodedItem<'a>),
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
    *bytes = rest;
    Ok(*taken)
}

impl<'a> MovedItem<'a> {
    /// Returns the database and the key.
    pub fn name(&self) -> (u8, &'a [u8]) {
        match self {
            MovedItem::Absent { database, key } => (*database, key),
            MovedItem::Whole(item) | MovedItem::Part { item, .. } | MovedItem::Changes(_, item) => {
                (item.fields.database, item.key)
            }
        }
    }

    /// Appends the item to a piece.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            MovedItem::Whole(item) => {
                out.push(WHOLE);
                item.encode(out);
            }
            MovedItem::Absent { database, key } => {
                let [low, high] = u16::try_from(key.len()).expect("keys are bounded").to_le_bytes();
                out.extend_from_slice(&[ABSENT, database, low, high]);
                out.extend_from_slice(key);
            }
            MovedItem::Part { total, at, item } => {
                let word =
                    |length| u32::try_from(length).expect("values are bounded").to_le_bytes();
                out.push(PART);
                out.extend([word(total), word(at)].as_flattened());
                item.encode(out);
            }
            MovedItem::Changes(kind, item) => {
                out.extend_from_slice(&[CHANGES, kind as u8]);
                item.encode(out);
            }
        }
    }

    /// Decodes the item at the start of `bytes`, and returns it with the remaining bytes.
    pub fn decode(mut bytes: &'a [u8]) -> Result<(MovedItem<'a>, &'a [u8]), DecodeError> {
        match take(&mut bytes)? {
            [WHOLE] => {
                EncodedItem::decode(bytes).map(|(item, rest)| (MovedItem::Whole(item), rest))
            }
            [ABSENT] => {
                let [database, low, high] = take(&mut bytes)?;
                let key = bytes.split_off(..usize::from(u16::from_le_bytes([low, high])));
                Ok((MovedItem::Absent { database, key: key.ok_or(DecodeError::Truncated)? }, bytes))
            }
            [PART] => {
                let total = u32::from_le_bytes(take(&mut bytes)?) as usize;
                let at = u32::from_le_bytes(take(&mut bytes)?) as usize;
                if total > VALUE_BYTES_MAX {
                    return Err(DecodeError::TooLarge { what: "value", limit: VALUE_BYTES_MAX });
                }
                let (item, rest) = EncodedItem::decode(bytes)?;
                Ok((MovedItem::Part { total, at, item }, rest))
            }
            [CHANGES] => {
                let [code] = take(&mut bytes)?;
                let kind = Kind::from_code(code).ok_or(DecodeError::Invalid("type of an item"))?;
                let (item, rest) = EncodedItem::decode(bytes)?;
                Ok((MovedItem::Changes(kind, item), rest))
            }
            [other] => Err(DecodeError::UnknownOpcode(other)),
        }
    }
}

/// Passes `each` the encodings of an item of a group's snapshot, if it is in one of the slots or is
/// a script or a function library. A string or an opaque value is divided into parts of
/// `part_bytes`. `number_of` maps the store index of a database to the number that clients use.
pub fn encode_backup_item(
    item: EncodedItem<'_>,
    slots: &SlotSet,
    part_bytes: usize,
    number_of: impl Fn(u8) -> u8,
    mut each: impl FnMut(&[u8]),
) {
    let (database, mut out) = (item.fields.database, Vec::new());
    let is_wanted = match slot_of(database, item.key) {
        Some(slot) => slots.contains(slot),
        None => load_command(database, item.key).is_some(),
    };
    if !is_wanted {
        return;
    }
    let terms = Terms::decode(item.value).filter(|_| database == LEASES).map(|terms| {
        let lock = terms.lock.map(|it| Lock { db_index: number_of(it.db_index), ..it });
        Terms { lock, ..terms }.encode()
    });
    let fields = Fields { database: number_of(database), ..item.fields };
    let item = EncodedItem { fields, value: terms.as_deref().unwrap_or(item.value), ..item };
    let (total, kind) = (item.value.len(), fields.form.kind());
    if database >= DATABASES || !kind.is_none_or(Kind::is_opaque) || total <= part_bytes {
        MovedItem::Whole(item).encode(&mut out);
        return each(&out);
    }
    let item = EncodedItem { fields: Fields { form: Form::String, ..fields }, ..item };
    for (at, value) in (0..).step_by(part_bytes).zip(item.value.chunks(part_bytes)) {
        out.clear();
        MovedItem::Part { total, at, item: EncodedItem { value, ..item } }.encode(&mut out);
        if let Some(kind) = kind.filter(|_| at + value.len() == total) {
            MovedItem::Changes(kind, EncodedItem { value: &[], ..item }).encode(&mut out);
        }
        each(&out);
    }
}
