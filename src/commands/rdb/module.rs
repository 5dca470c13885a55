//! The values of modules. Each is an id, which encodes the name of its type and a version, and then
//! tagged fields, so that it can be skipped without its module.
//!
//! | type | version | fields |
//! |---|---|---|
//! | `ReJSON-RL` | 2, 3 | JSON text |
//! | `ReJSON-RL` | 4 | CBOR |
//! | `MBbloom--` | 4 | items, layers, options and expansion; then each layer |
//!
//! A layer has its capacity, error rate, hashes, bits per item, bits, exponent, bit array and
//! items.

use std::borrow::Cow;

use kvorum_collections::bloom::{Bloom, Header, Layer};
use kvorum_collections::{Collection, Kind, check_packed};
use kvorum_json::Document;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{BLOOM_LAYERS_MAX, VALUE_BYTES_MAX};

use super::reader::Reader;
use super::writer::Writer;
use super::{Error, Result, cbor, check_limit, types};

/// A name has nine of these characters, in the upper 54 bits of the id.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// The type of valkey-bloom's filters, whose hash function differs from that of kvorum and Redis.
pub const VALKEY_FILTER_TYPE: &str = "bloomfltr";

/// The tags of the fields.
const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// No supported value has more fields.
const FIELDS_MAX: usize = 4 + 8 * BLOOM_LAYERS_MAX as usize;

const OTHER_VERSION: &str = "ERR the payload has an unknown encoding of its module type; load and \
    save it with Redis 8";
pub(super) const OTHER_TYPE: &str = "ERR the payload holds a module type other than a JSON \
    document or a Bloom filter of Redis, which kvorum does not support";
const VALKEY_FILTER: &str = "ERR the payload holds a Bloom filter of Valkey, whose format kvorum \
    does not support";
const OLD_FILTER: &str = "ERR the payload holds a Bloom filter that is invalid, has over 1024 \
    layers, or has the 32-bit hashes of RedisBloom 1";

enum Field<'a> {
    Integer(u64),
    Float(f64),
    String(Cow<'a, [u8]>),
}

/// The value of a key or the auxiliary data of a module, not yet interpreted.
pub struct ModuleData<'a> {
    id: u64,
    /// The fields within the limits.
    fields: Vec<Field<'a>>,
    string_bytes: usize,
}

impl<'a> ModuleData<'a> {
    /// Reads an id and its fields.
    pub fn read(reader: &mut Reader<'a>) -> Result<ModuleData<'a>> {
        let id = reader.length()?;
        ModuleData::read_fields(reader).map(|data| ModuleData { id, ..data })
    }

    /// Reads fields that have no id.
    pub fn read_fields(reader: &mut Reader<'a>) -> Result<ModuleData<'a>> {
        let (mut fields, mut string_bytes) = (Vec::new(), 0);
        loop {
            let field = match reader.length()? {
                END => return Ok(ModuleData { id: 0, fields, string_bytes }),
                SIGNED | UNSIGNED => Field::Integer(reader.length()?),
                FLOAT => Field::Float(f32::from_le_bytes(reader.array()?).into()),
                DOUBLE => Field::Float(f64::from_le_bytes(reader.array()?)),
                STRING => Field::String(reader.string().inspect(|it| string_bytes += it.len())?),
                _ => return Err(Error::Malformed),
            };
            if fields.len() <= FIELDS_MAX && string_bytes <= VALUE_BYTES_MAX {
                fields.push(field);
            }
        }
    }

    /// Returns the name of its type.
    #[must_use]
    pub fn name(&self) -> String {
        (0..9).map(|at| char::from(ALPHABET[(self.id >> (58 - 6 * at) & 63) as usize])).collect()
    }

    /// Returns a field if it is an integer.
    #[must_use]
    pub fn integer(&self, position: usize) -> Option<u64> {
        if let Field::Integer(number) = self.fields.get(position)? { Some(*number) } else { None }
    }

    /// Returns its strings, or `None` if it exceeds the limits.
    #[must_use]
    pub fn strings(&self) -> Option<Vec<&[u8]>> {
        let all = self.fields.iter().filter_map(|field| match field {
            Field::String(bytes) => Some(&bytes[..]),
            _ => None,
        });
        (self.fields.len() <= FIELDS_MAX && self.string_bytes <= VALUE_BYTES_MAX)
            .then(|| all.collect())
    }

    /// Returns the document or the filter, or `None` for another type.
    #[must_use]
    pub fn value(&self, rules: Rules) -> Option<Result<Collection>> {
        let document =
            |text: &[u8]| Ok(Collection::Packed(Kind::Json, Document::parse(text)?.text));
        let value = match (&*self.name(), self.id % (1 << VERSION_BITS), &self.fields[..]) {
            ("ReJSON-RL", 2 | 3, [Field::String(text), ..]) => document(text),
            ("ReJSON-RL", 4, [Field::String(cbor)]) => {
                cbor::to_json(cbor, rules).and_then(|it| document(&it))
            }
            ("MBbloom--", 4, _) => {
                let bytes = self.filter().filter(|it| check_packed(Kind::Bloom, it).is_ok());
                bytes
                    .map(|it| Collection::Packed(Kind::Bloom, it))
                    .ok_or(Error::Unsupported(OLD_FILTER))
            }
            ("ReJSON-RL" | "MBbloom--", ..) => Err(Error::Unsupported(OTHER_VERSION)),
            (VALKEY_FILTER_TYPE, ..) => Err(Error::Unsupported(VALKEY_FILTER)),
            _ => return None,
        };
        Some(check_limit("value", self.string_bytes, VALUE_BYTES_MAX).and(value))
    }

    fn filter(&self) -> Option<Vec<u8>> {
        let narrow = |position| self.integer(position)?.try_into().ok();
        let (layers, options, expansion) = (narrow(1)?, narrow(2)?, narrow(3)?);
        let mut out =
            Header { items: self.integer(0)?, layers, options, expansion }.encode().to_vec();
        for (fields, at) in self.fields[4..].chunks(8).zip((4..).step_by(8)) {
            let [
                _,
                Field::Float(error),
                _,
                Field::Float(bits_per_item),
                _,
                _,
                Field::String(bits),
                _,
            ] = fields
            else {
                return None;
            };
            let layer = Layer {
                capacity: self.integer(at)?,
                error: *error,
                hashes: narrow(at + 2)?,
                bits_per_item: *bits_per_item,
                bits: self.integer(at + 4)?,
                exponent: self.integer(at + 5)?.try_into().ok()?,
                bytes: bits.len() as u64,
                items: self.integer(at + 7)?,
            };
            out.extend(layer.encode());
            out.extend_from_slice(bits);
        }
        Some(out)
    }
}

/// Writes the type byte and the value of a document or a filter.
pub(super) fn write(writer: &mut Writer, kind: Kind, bytes: &[u8]) -> Result {
    use Field::{Float, Integer};
    let (mut version, mut fields) = (3, vec![Field::String(bytes.into())]);
    if kind == Kind::Bloom {
        let Header { items, layers, options, expansion } = Bloom(bytes).header();
        version = 4;
        fields = [items, layers.into(), options.into(), expansion.into()].map(Integer).into();
        for (layer, bits) in Bloom(bytes).layers() {
            fields.extend([
                Integer(layer.capacity),
                Float(layer.error),
                Integer(layer.hashes.into()),
            ]);
            fields.extend([Float(layer.bits_per_item), Integer(layer.bits)]);
            fields.extend([
                Integer(layer.exponent.into()),
                Field::String(bits.into()),
                Integer(layer.items),
            ]);
        }
    }
    let digits = kind.name().bytes().filter_map(|byte| ALPHABET.iter().position(|it| *it == byte));
    writer.raw(&[types::MODULE])?;
    writer.length(digits.fold(0, |id, digit| id << 6 | digit as u64) << VERSION_BITS | version);
    for field in fields {
        match field {
            Integer(number) => [UNSIGNED, number].into_iter().for_each(|it| writer.length(it)),
            Float(number) => {
                writer.length(DOUBLE);
                writer.raw(&number.to_le_bytes())?;
            }
            Field::String(bytes) => {
                writer.length(STRING);
                writer.string(&bytes)?;
            }
        }
    }
    writer.length(END);
    Ok(())
}
