//! The readers of RDB files and AOFs. The input is a choice of read size, and a file.
//!
//! Neither reader panics or allocates what the file merely claims, and the result is the same
//! however the bytes arrive.
#![no_main]

use std::io::{self, Read};

use kvorum_formats::{FileError, Input, RdbReader, Record, Replay, Value, is_rdb_start};
use kvorum_fuzz::{LIMITS, bounded, choice};
use libfuzzer_sys::fuzz_target;

/// Leaves space for decompression, but not for a length that the input merely claims.
const MEMORY_BYTES_MAX: usize = 128 << 20;

fuzz_target!(|input: &[u8]| bounded(MEMORY_BYTES_MAX, || {
    let (read_bytes, file) = choice(input);
    assert_eq!(describe(file), describe(Slow(file, usize::from(read_bytes) + 1)));
}));

/// Returns at most this many bytes from each read.
struct Slow<'a>(&'a [u8], usize);

impl Read for Slow<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(self.1 as u64).read(out)
    }
}

fn describe(file: impl Read) -> Vec<String> {
    let mut lines = Vec::new();
    let result = read(&mut Input::new(file), &mut lines);
    lines.extend(result.err().map(|error| error.to_string()));
    lines
}

fn read(input: &mut Input<'_>, lines: &mut Vec<String>) -> Result<(), FileError> {
    if is_rdb_start(input.look_ahead(9)) {
        // With low limits, short collections count as large too.
        let mut reader = RdbReader::open(input)?.with_limits(LIMITS);
        while let Some(record) = reader.next()? {
            lines.push(match record {
                Record::Key(key) => match key.value {
                    Value::String(string) => format!("{:?} {}", key.name, string.len()),
                    Value::Opaque(value) => format!("{:?} {value:?}", key.name),
                    Value::Small(small) => format!("{:?} {:?}", small.size, small.payload()),
                    Value::Large(large) => match large.reader.read(&mut |_| true) {
                        Err(error) if error.is_unsupported() => error.to_string(),
                        read => format!("{:?}", read?.0),
                    },
                },
                Record::Unsupported(error) => error.to_string(),
                Record::Aux { .. } | Record::Function { .. } => continue,
            });
        }
    }
    let cut = Replay::default().run::<FileError>(input, &mut |write| {
        lines.push(format!("{} {} {:?}", write.offset, write.database, write.words));
        Ok(())
    })?;
    cut.map_or(Ok(()), |cut| Err(cut.error))
}
