//! Reads and keeps lists that may be larger than memory.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::marker::PhantomData;

use prost::Message;
use serde::de::DeserializeOwned;

use crate::redis::Error;

/// The longest JSON value that is held in memory.
const JSON_BYTES_MAX: u64 = 256 << 20;

/// Reads one JSON value, and no byte after an object, an array or a string.
pub(super) fn value<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    let mut input = input.take(JSON_BYTES_MAX);
    let value = T::deserialize(&mut serde_json::Deserializer::from_reader(&mut input));
    value.map_err(|error| match input.limit() {
        0 => io::Error::other(format!("a JSON value exceeds {JSON_BYTES_MAX} bytes")),
        _ if error.is_eof() => io::Error::other("the JSON is cut off"),
        _ => error.into(),
    })
}

/// Skips whitespace, and returns the next byte without consuming it.
pub(super) fn peek(input: &mut impl BufRead) -> io::Result<Option<u8>> {
    loop {
        match input.fill_buf()?.first().copied() {
            Some(byte) if byte.is_ascii_whitespace() => input.consume(1),
            next => return Ok(next),
        }
    }
}

/// Returns the objects or strings of a JSON array. The caller must stop at the first error.
pub(super) fn elements<T: DeserializeOwned>(
    mut input: impl BufRead,
) -> impl Iterator<Item = io::Result<T>> {
    let mut separator = b'[';
    let mut next = move || {
        match peek(&mut input)? {
            Some(byte) if byte == separator => input.consume(1),
            Some(b']') if separator == b',' => {}
            Some(_) => return Err(io::Error::other("expected a JSON array")),
            None => return Err(io::Error::other("the JSON is cut off")),
        }
        separator = b',';
        if peek(&mut input)? == Some(b']') {
            input.consume(1);
            return Ok(None);
        }
        value(&mut input).map(Some)
    };
    std::iter::from_fn(move || next().transpose())
}

/// A list in a temporary file without a name.
pub(super) struct Spool<M> {
    file: BufWriter<File>,
    pub(super) count: u64,
    kind: PhantomData<M>,
}

impl<M: Message + Default> Spool<M> {
    pub(super) fn new() -> Result<Spool<M>, Error> {
        let file = BufWriter::new(tempfile::tempfile().map_err(spool_error)?);
        Ok(Spool { file, count: 0, kind: PhantomData })
    }

    pub(super) fn push(&mut self, message: &M) -> Result<(), Error> {
        self.count += 1;
        let parts = [&message.encoded_len().to_ne_bytes()[..], &message.encode_to_vec()];
        self.file.write_all(&parts.concat()).map_err(spool_error)
    }

    pub(super) fn read(mut self) -> Result<impl Iterator<Item = Result<M, Error>>, Error> {
        // Seeking flushes the buffer.
        self.file.rewind().map_err(spool_error)?;
        let mut file = BufReader::new(self.file.into_parts().0);
        Ok((0..self.count).map(move |_| {
            let mut length = [0; size_of::<usize>()];
            file.read_exact(&mut length).map_err(spool_error)?;
            let mut bytes = vec![0; usize::from_ne_bytes(length)];
            file.read_exact(&mut bytes).map_err(spool_error)?;
            M::decode(&bytes[..]).map_err(|error| spool_error(io::Error::other(error)))
        }))
    }
}

fn spool_error(error: io::Error) -> Error {
    Error::fatal(format!("cannot keep Consul's data in a temporary file: {error}; check TMPDIR"))
}
