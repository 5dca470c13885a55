//! The RDB files that Valkey 9.2 compresses as a whole: a header, and one frame of LZ4 or
//! Zstandard. The frame has the checksums, and that of the RDB file is zero.
//!
//! The header is `VCS`, the version 1, the codec, a zero, and 1 for an RDB file.

use std::io::{self, ErrorKind, Read};

use ruzstd::decoding::{FrameDecoder, StreamingDecoder};

use super::Input;

pub(super) const MAGIC: &[u8] = b"VCS\x01";

const LZ4: u8 = 1;
const ZSTANDARD: u8 = 2;

/// Yields the content of the frame, and then any bytes after it.
pub(super) struct Decompressor {
    codec: Codec,
    has_ended: bool,
}

enum Codec {
    Lz4(Box<lz4_flex::frame::FrameDecoder<Frame>>),
    Zstandard(Box<StreamingDecoder<Frame, FrameDecoder>>),
}

impl Decompressor {
    /// Reads the header.
    pub(super) fn new(mut input: Input<'static>) -> io::Result<Decompressor> {
        let mut header = [0; 7];
        input.read_exact(&mut header)?;
        let frame = Frame { input, failure: None };
        let codec = match header {
            [.., LZ4, 0, 1] => Codec::Lz4(Box::new(lz4_flex::frame::FrameDecoder::new(frame))),
            [.., ZSTANDARD, 0, 1] => {
                Codec::Zstandard(Box::new(StreamingDecoder::new(frame).map_err(|_| damaged())?))
            }
            _ => {
                let what = "Valkey has compressed the file in an unknown format";
                return Err(io::Error::new(ErrorKind::Unsupported, what));
            }
        };
        Ok(Decompressor { codec, has_ended: false })
    }

    fn frame(&mut self) -> &mut Frame {
        match &mut self.codec {
            Codec::Lz4(decoder) => decoder.get_mut(),
            Codec::Zstandard(decoder) => decoder.get_mut(),
        }
    }

    fn read_content(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match &mut self.codec {
            Codec::Lz4(decoder) => decoder.read(out),
            Codec::Zstandard(stream) => {
                let len = stream.read(out)?;
                // This decoder leaves the comparison to its caller.
                let stored = stream.decoder.get_checksum_from_data().filter(|_| len == 0);
                let is_valid =
                    stored.is_none() || stored == stream.decoder.get_calculated_checksum();
                if is_valid { Ok(len) } else { Err(damaged()) }
            }
        }
    }
}

impl Read for Decompressor {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if !self.has_ended && !out.is_empty() {
            match self.read_content(out) {
                Ok(0) => self.has_ended = true,
                Ok(len) => return Ok(len),
                Err(_) => return Err(self.frame().failure.take().unwrap_or_else(damaged)),
            }
        }
        self.frame().input.read(out)
    }
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the compressed data is damaged")
}

/// The input of a decoder. It keeps its own failure, which the decoders hide or ignore.
struct Frame {
    input: Input<'static>,
    failure: Option<io::Error>,
}

impl Read for Frame {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.failure = Some(match self.input.read(out) {
            Ok(0) if !out.is_empty() => {
                io::Error::new(ErrorKind::UnexpectedEof, "the compressed data is truncated")
            }
            Ok(len) => return Ok(len),
            Err(error) => error,
        });
        Err(ErrorKind::Other.into())
    }
}
