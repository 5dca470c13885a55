//! Decodes text in the forms in which editors and shells save it.

use std::io::{BufRead, BufReader, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Strips a byte order mark, and converts the UTF-16 that one announces to UTF-8. All other bytes
/// pass through unchanged, even if they are not valid UTF-8.
pub fn utf8(input: impl Read) -> impl BufRead {
    BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Vec<u8> {
        utf8(bytes).bytes().map(Result::unwrap).collect()
    }

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        // Longer than the buffers, with characters of one and of two units.
        let long = "{\"k\":\"\u{e4}\u{1f600}\"}\r\n".repeat(2000);
        for text in [&long, "[]", ""] {
            let marked = format!("\u{feff}{text}");
            assert_eq!(read(text.as_bytes()), text.as_bytes());
            assert_eq!(read(marked.as_bytes()), text.as_bytes());
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                let wide = Vec::from_iter(marked.encode_utf16().flat_map(unit));
                assert_eq!(read(&wide), text.as_bytes());
            }
        }
    }

    #[test]
    fn only_invalid_utf_16_is_replaced() {
        assert_eq!(read(b"k\xfc"), b"k\xfc");
        assert_eq!(read(b"\xef\xbb\xbfk\xfc"), b"k\xfc");
        assert_eq!(read(b"\xff\xfea\0\x00\xdcb\0"), "a\u{fffd}b".as_bytes());
    }
}
