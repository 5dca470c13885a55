//! Overwrites the `:authority` of HTTP/2 requests before `h2` reads it.
//!
//! etcd's Go client up to 3.5.0 sends a URL or `#initially=[...]` there. etcd accepts that, but
//! `h2` resets the stream. The server does not use the field, so each literal value is replaced in
//! place by as many letters as it has encoded bytes.
//!
//! HPACK stays in step: clients use Huffman coding only to shorten a value, so the replacement is
//! no longer than the original. The server's table then evicts no entry before the client's does,
//! and indexes count from the newest entry.

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;

/// The top bit of a byte marks an indexed field, a Huffman-coded string, or a continued integer.
const TOP_BIT: u8 = 0x80;

/// The position in the input of a connection.
#[derive(Clone)]
pub(super) struct AuthorityMask {
    header: Vec<u8>,
    /// The bytes that remain of the preface, or of the frame's payload.
    payload_left: usize,
    next: Next,
}

/// The meaning of the next byte of a payload. `masks` is set within the authority.
#[derive(Clone, Copy)]
enum Next {
    /// No authority follows in this frame.
    Ignored,
    Field,
    MoreIndex,
    Length {
        masks: bool,
    },
    MoreLength {
        masks: bool,
        length: usize,
        shift: u32,
    },
    Value {
        masks: bool,
        left: usize,
    },
}

impl Default for AuthorityMask {
    fn default() -> AuthorityMask {
        AuthorityMask { header: Vec::new(), payload_left: PREFACE_BYTES, next: Next::Ignored }
    }
}

impl AuthorityMask {
    /// Processes the next bytes of the connection, which may end anywhere.
    pub(super) fn apply(&mut self, mut bytes: &mut [u8]) {
        while let Some(byte) = bytes.first_mut() {
            let mut count = 1;
            if self.payload_left == 0 {
                self.read_header(*byte);
            } else {
                match self.next {
                    Next::Ignored => count = self.payload_left.min(bytes.len()),
                    next => self.next = next.after(byte),
                }
                self.payload_left -= count;
            }
            bytes = &mut bytes[count..];
        }
    }

    fn read_header(&mut self, byte: u8) {
        self.header.push(byte);
        if let Some(&[a, b, c, kind, flags, ..]) = self.header.first_chunk::<FRAME_HEADER_BYTES>() {
            self.payload_left = u32::from_be_bytes([0, a, b, c]) as usize;
            let has_fields = kind == HEADERS && flags & PADDED_OR_PRIORITY == 0;
            self.next = if has_fields { Next::Field } else { Next::Ignored };
            self.header.clear();
        }
    }
}

impl Next {
    /// Consumes one byte of a header block (RFC 7541, section 6). Pseudo-headers come first.
    fn after(self, byte: &mut u8) -> Next {
        let (has_top_bit, low_bits) = (*byte & TOP_BIT != 0, usize::from(*byte & !TOP_BIT));
        let value = |masks, left| if left == 0 { Next::Field } else { Next::Value { masks, left } };
        match self {
            Next::Field => match *byte {
                // An indexed field or a table size, with or without more bytes.
                0xff | 0x3f => Next::MoreIndex,
                0x80..=0xfe | 0x20..=0x3e => Next::Field,
                // A literal whose name is in the static table: 1 is `:authority`, and 2 to 7 are
                // the other pseudo-headers of a request.
                0x01 | 0x11 | 0x41 => Next::Length { masks: true },
                0x02..=0x07 | 0x12..=0x17 | 0x42..=0x47 => Next::Length { masks: false },
                _ => Next::Ignored,
            },
            Next::MoreIndex if has_top_bit => Next::MoreIndex,
            Next::MoreIndex => Next::Field,
            Next::Length { masks } => {
                if masks {
                    *byte &= !TOP_BIT;
                }
                match low_bits {
                    length @ 0x7f => Next::MoreLength { masks, length, shift: 0 },
                    length => value(masks, length),
                }
            }
            Next::MoreLength { masks, length, shift: shift @ ..=14 } => {
                let length = length + (low_bits << shift);
                match has_top_bit {
                    true => Next::MoreLength { masks, length, shift: shift + 7 },
                    false => value(masks, length),
                }
            }
            Next::Value { masks, left } => {
                if masks {
                    *byte = b'a';
                }
                value(masks, left - 1)
            }
            Next::MoreLength { .. } | Next::Ignored => Next::Ignored,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection whose HEADERS frames have this authority, and whose DATA frame resembles one.
    fn input(length: &[u8], authority: &[u8]) -> Vec<u8> {
        let frame = |kind, payload: &[u8]| {
            [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, 4, 0, 0, 0, 1], payload].concat()
        };
        let fields =
            [b"\x83\xff\x01\x45\x82\x41\x01\x41", length, authority, b"\x5f\x01A"].concat();
        let headers = frame(HEADERS, &fields);
        [&[0x41; PREFACE_BYTES][..], &headers, &frame(0, b"\x41\x01/"), &headers].concat()
    }

    #[test]
    fn only_the_authority_changes_wherever_the_input_is_split() {
        for (huffman, plain, count) in
            [(&b"\x83"[..], &b"\x03"[..], 3), (b"\xff\x03", b"\x7f\x03", 130)]
        {
            for step in 1..20 {
                let (mut bytes, mut mask) =
                    (input(huffman, &vec![b'/'; count]), AuthorityMask::default());
                bytes.chunks_mut(step).for_each(|chunk| mask.apply(chunk));
                assert_eq!(bytes, input(plain, &vec![b'a'; count]));
            }
        }
    }
}
