//! Encodes the payload of `DUMP`.
//!
//! A value gets the plain encoding of its type and the oldest version that has it, so that as many
//! servers as possible accept it. They choose their own representation when they load it.

use kvorum_collections::{CollectionRef, Element, Kind};

use super::dialect::{Dialect, Loss};
use super::payload::Version;
use super::writer::Writer;
use super::{Result, array, module, stream, types};
use crate::keyspace::Value;

/// The most that an element adds to the size of a large collection, besides its name and its value.
const ELEMENT_OVERHEAD_MAX: usize = 16;

/// Returns the payload of a value. Fails early if it would be much longer than `bytes_max`.
pub(crate) fn encode(value: Value<'_>, bytes_max: usize) -> Result<Vec<u8>> {
    dump(value, Dialect::Redis8_8, bytes_max).map(|(payload, _)| payload)
}

/// Returns the payload of a value for a dialect, and what that dialect cannot represent.
///
/// # Errors
/// The payload would be much longer than `bytes_max`.
pub fn dump(
    value: Value<'_>,
    dialect: Dialect,
    bytes_max: usize,
) -> Result<(Vec<u8>, Option<Loss>)> {
    let mut writer = Writer::new(bytes_max, dialect);
    match value {
        Value::String(string) => {
            writer.raw(&[types::STRING])?;
            writer.string(string)?;
        }
        Value::Collection(collection) => write_collection(&mut writer, collection)?,
    }
    let loss = writer.loss;
    Ok((writer.finish(), loss))
}

fn write_collection(writer: &mut Writer, collection: CollectionRef<'_>) -> Result {
    let mut earliest = collection.first_deadline();
    if writer.dialect < Dialect::Redis7_4 && earliest.take().is_some() {
        writer.loss = Some(Loss::FieldTtls);
    }
    let has_valkey_ttls = writer.dialect == Dialect::Valkey9 && earliest.take().is_some();
    let type_byte = match collection.kind() {
        Kind::Hash if has_valkey_ttls => {
            writer.require(Version::VALKEY_9);
            types::VALKEY_HASH_WITH_TTLS
        }
        Kind::Hash if earliest.is_some() => types::HASH_WITH_TTLS,
        Kind::Hash => types::HASH,
        Kind::Set => types::SET,
        Kind::SortedSet => types::SORTED_SET,
        Kind::List => types::LIST,
        kind @ (Kind::Json | Kind::Bloom) => {
            return module::write(writer, kind, Value::Collection(collection).bytes());
        }
        Kind::Array => return array::write(writer, collection.array().unwrap_or_default()),
        Kind::Stream => return collection.stream().map_or(Ok(()), |it| stream::write(writer, it)),
    };
    // A collection that is far too large is refused before any of it is copied.
    if let CollectionRef::Large(_) = collection {
        let overhead = collection.len() * ELEMENT_OVERHEAD_MAX;
        writer.reserve(Value::Collection(collection).size().saturating_sub(overhead))?;
    }
    writer.raw(&[type_byte])?;
    if let Some(earliest) = earliest {
        writer.require(Version::REDIS_7_4);
        writer.raw(&earliest.to_le_bytes())?;
    }
    writer.count(collection.len());
    collection.try_for_each(0..collection.len(), |element| match element {
        Element::Field(field) => {
            if let Some(earliest) = earliest {
                writer.length(field.deadline.map_or(0, |deadline| deadline - earliest + 1));
            }
            writer.string(field.name)?;
            writer.string(field.value)?;
            if has_valkey_ttls {
                writer.raw(&field.deadline.map_or(-1, u64::cast_signed).to_le_bytes())?;
            }
            Ok(())
        }
        Element::Scored(member, score) => {
            writer.string(member)?;
            writer.raw(&score.to_le_bytes())
        }
        _ => writer.string(element.name()),
    })
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::cluster_version::NEWEST;

    use super::*;
    use crate::rdb::{Budget, decode};

    #[test]
    fn a_list_that_is_far_too_large_is_refused_before_it_is_copied() {
        let mut list = Writer::new(usize::MAX, Dialect::Redis8_8);
        list.raw(&[types::LIST]).unwrap();
        list.count(100);
        (0..100).for_each(|_| list.string(&[b'x'; 1000]).unwrap());
        let payload = list.finish();
        let list = decode(&payload, &mut Budget::new(100, 1 << 20), NEWEST).unwrap();
        assert_eq!(encode(list.as_ref(), payload.len()).unwrap(), payload);
        let Value::Collection(list) = list.as_ref() else { panic!("it is a list") };
        let mut writer = Writer::new(90_000, Dialect::Redis8_8);
        assert!(write_collection(&mut writer, list).is_err());
        assert!(writer.finish().len() < 100);
    }
}
