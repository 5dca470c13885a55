//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`: for each library an opcode, and its code
//! as a string.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{RESTORED_LIBRARIES_MAX, VALUE_BYTES_MAX};

use super::payload::{self, Version};
use super::reader::{Budget, Reader};
use super::{Error, check_limit};
use crate::command_error::CommandError;

const LIBRARY: u8 = 245;

const CANNOT_READ: CommandError<'static> =
    CommandError::Words("ERR failed loading functions from payload");

/// Returns whether a key in the database of functions has the code of a library as its value.
#[must_use]
pub fn is_library_key(key: &[u8]) -> bool {
    key.starts_with(b"c")
}

/// Returns the payload of libraries.
pub(crate) fn encode(codes: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        // Released versions write every length in 32 bits, and a transaction's reply may hold it.
        out.extend_from_slice(&[LIBRARY, 0x80]);
        let length = u32::try_from(code.len()).expect("code is a value");
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&code);
    }
    payload::seal(out, Version::REDIS_7_0)
}

/// Returns the code of each library in a payload.
///
/// Before cluster version 6 there are no limits, and no version after Redis 7.0's.
pub(crate) fn decode(
    payload: &[u8],
    cluster_version: u16,
) -> Result<Vec<Vec<u8>>, CommandError<'static>> {
    let (content, version) = payload::open(payload, Rules::of(cluster_version))?;
    let (libraries_max, inflated_bytes_max) = match cluster_version {
        _ if Rules::of(cluster_version).restores_newer_functions => {
            (RESTORED_LIBRARIES_MAX, VALUE_BYTES_MAX)
        }
        _ if version > Version::REDIS_7_0 => return Err(Error::Footer.into()),
        _ => (usize::MAX, usize::MAX),
    };
    let mut budget = Budget::new(0, inflated_bytes_max);
    let (mut reader, mut codes) = (Reader::new(content, &mut budget), Vec::new());
    while let Ok(opcode) = reader.byte() {
        if opcode != LIBRARY {
            return Err(CommandError::Words("ERR given type is not a function"));
        }
        // A string in an integer encoding cannot be code.
        if matches!(reader.peek(), Some(0xc0..=0xc2)) {
            return Err(CANNOT_READ);
        }
        match reader.string() {
            Ok(code) => codes.push(code.into_owned()),
            Err(Error::Malformed) => return Err(CANNOT_READ),
            Err(error) => return Err(error.into()),
        }
        check_limit("number of libraries in the payload", codes.len(), libraries_max)?;
    }
    Ok(codes)
}
