//! Decodes the payload of `RESTORE`.
//!
//! A collection is rebuilt element by element. Its representation therefore does not depend on the
//! encoding in the payload, and no byte of the payload is stored unchecked.

use kvorum_collections::{Builder, Element, Kind};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::VALUE_BYTES_MAX;

use super::module::{ModuleData, OTHER_TYPE};
use super::reader::{Budget, Reader};
use super::template::Templates;
use super::types::{MODULE, Type};
use super::{Error, Result, check_limit, elements, ensure, payload, stream};
use crate::keyspace::OwnedValue;

const NO_ARRAYS: &str = "ERR the payload holds an array, which kvorum does not support";

/// Returns the value in a payload. A hash still has the fields that have expired.
pub fn decode(payload: &[u8], budget: &mut Budget, cluster_version: u16) -> Result<OwnedValue> {
    let (content, version) = payload::open(payload, Rules::of(cluster_version))?;
    let mut reader = Reader::new(content, budget);
    reader.cluster_version = cluster_version;
    let type_byte = reader.byte()?;
    if type_byte == MODULE && Rules::of(cluster_version).has_modules {
        let value = ModuleData::read(&mut reader)?
            .value(Rules::of(cluster_version))
            .ok_or(Error::Unsupported(OTHER_TYPE))??;
        return reader.finish().map(|()| OwnedValue::Collection(value));
    }
    let value = match Type::of(type_byte, version)? {
        Type::String => {
            let string = reader.string()?;
            check_limit("value", string.len(), VALUE_BYTES_MAX)?;
            OwnedValue::String(string.into_owned())
        }
        Type::Collection(Kind::Array, _) if !Rules::of(cluster_version).has_arrays => {
            return Err(Error::Unsupported(NO_ARRAYS));
        }
        Type::Collection(kind, encoding) => {
            let mut builder = Builder::new(kind);
            let mut add = |element: Element<'_>| ensure(builder.insert(element));
            elements::read(&mut reader, kind, encoding, &Templates::default(), &mut add)?;
            let collection = builder.finish();
            ensure(!collection.as_ref().is_empty())?;
            OwnedValue::Collection(collection)
        }
        Type::Stream(layout) => {
            OwnedValue::Collection(stream::read(&mut reader, layout, None)?.into())
        }
    };
    reader.finish()?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::cluster_version::NEWEST;

    use super::*;
    use crate::rdb::payload::Version;

    #[test]
    fn the_budget_bounds_the_number_of_elements() {
        let list = payload::seal(b"\x01\x03\x01a\x01b\x01c".to_vec(), Version::REDIS_5);
        assert!(decode(&list, &mut Budget::new(3, 0), NEWEST).is_ok());
        let over = decode(&list, &mut Budget::new(2, 0), NEWEST);
        std::assert_matches!(over, Err(Error::TooLarge { limit: 2, .. }));
    }
}
