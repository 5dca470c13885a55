//! Skips the data of modules, which kvorum cannot store.
//!
//! A module writes numbers and strings, each after a tag, so that they can be skipped without it.

use kvorum_commands::rdb::{Error, Reader, Result};

/// The characters of a module type's name, which has nine, in the upper 54 bits of its id.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Skips a module's value or auxiliary data. Returns the name of its type.
pub(super) fn skip_value(reader: &mut Reader<'_>) -> Result<String> {
    let id = reader.length()?;
    skip_tagged(reader)?;
    let character = |at: u32| ALPHABET[(id >> (58 - 6 * at) & 63) as usize];
    Ok((0..9).map(character).map(char::from).collect())
}

/// Skips what modules have attached to the next key.
pub(super) fn skip_key_metadata(reader: &mut Reader<'_>) -> Result {
    (0..reader.length()?).try_for_each(|_| {
        let _class: [u8; 4] = reader.array()?;
        skip_tagged(reader)
    })
}

fn skip_tagged(reader: &mut Reader<'_>) -> Result {
    loop {
        match reader.length()? {
            0 => return Ok(()),
            1 | 2 => _ = reader.length()?,
            3 => _ = reader.array::<4>()?,
            4 => _ = reader.array::<8>()?,
            5 => _ = reader.string()?,
            _ => return Err(Error::Malformed),
        }
    }
}
