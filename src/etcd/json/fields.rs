//! The JSON mapping of protobuf's types, to which the fields of the messages refer.

use std::fmt::Display;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Whether a field has its zero value, and is omitted.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads the member of a `oneof` from the remaining fields of its message.
pub(crate) fn one_of<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    // `Option::deserialize` would turn an invalid member into an absent one.
    match T::deserialize(from) {
        Err(error) if error.to_string().starts_with("no variant of enum") => Ok(None),
        member => member.map(Some),
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected an integer or a string")]
enum NumberOrText<T> {
    Number(T),
    Text(String),
}

/// An enumeration, whose values are written as names, and read as names or numbers.
pub(crate) trait Enumeration {
    const NAMES: &'static [(i32, &'static str)];

    fn serialize<S: Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
        match Self::NAMES.iter().find(|(known, _)| known == number) {
            Some((_, name)) => name.serialize(to),
            None => number.serialize(to),
        }
    }

    fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
        match NumberOrText::deserialize(from)? {
            NumberOrText::Number(number) => Ok(number),
            NumberOrText::Text(text) => (Self::NAMES.iter())
                .find_map(|&(number, name)| (name == text).then_some(number))
                .ok_or_else(|| D::Error::custom(format!("invalid enum value {text:?}"))),
        }
    }
}

/// 64-bit integers are written as strings, and read as strings or numbers.
pub(crate) mod integer {
    use super::*;

    pub fn serialize<T: Display, S: Serializer>(number: &T, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        match NumberOrText::deserialize(from)? {
            NumberOrText::Number(number) => Ok(number),
            NumberOrText::Text(text) => text.parse().map_err(D::Error::custom),
        }
    }
}

/// Bytes are base64. Input may use the URL-safe alphabet, and omit the padding.
pub(crate) mod bytes {
    use ::bytes::Bytes;
    use base64::prelude::{
        BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD, Engine as _,
    };

    use super::*;

    pub fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(from)?;
        // The `base64` command breaks long lines.
        let text = text.replace(['\r', '\n'], "");
        let text = text.trim_end_matches('=');
        let bytes =
            BASE64_STANDARD_NO_PAD.decode(text).or_else(|_| BASE64_URL_SAFE_NO_PAD.decode(text));
        bytes.map(Bytes::from).map_err(|_| D::Error::custom("keys and values must be base64"))
    }
}

/// Defines the mapping of a repeated field from that of its elements.
macro_rules! list {
    ($name:ident, $type:ty, $with:tt) => {
        pub(crate) mod $name {
            use serde::{Deserialize, Deserializer, Serialize, Serializer};

            use super::*;

            #[derive(Serialize, Deserialize)]
            struct Element(#[serde(with = $with)] $type);

            pub fn serialize<S: Serializer>(list: &[$type], to: S) -> Result<S::Ok, S::Error> {
                to.collect_seq(list.iter().cloned().map(Element))
            }

            pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<$type>, D::Error> {
                Ok(Vec::deserialize(from)?.into_iter().map(|Element(it)| it).collect())
            }
        }
    };
}
pub(crate) use list;

list!(bytes_list, ::bytes::Bytes, "bytes");
