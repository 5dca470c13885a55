//! The one call of a gRPC check, `grpc.health.v1.Health/Check`.
//!
//! The request is a fixed sequence of HTTP/2 frames. A failed call has no message, so the response
//! is judged by its DATA frames, and its headers need no decoding.

use prost::Message;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// The longest target, so that each part of the request fits in one frame.
pub(crate) const TARGET_BYTES_MAX: usize = 1024;

fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, payload: &[u8]) {
    out.extend(&(payload.len() as u64).to_be_bytes()[5..]);
    out.extend([kind, flags, 0, 0, 0, u8::from(kind != SETTINGS)]);
    out.extend(payload);
}

/// Appends a string literal of HPACK.
fn put_string(out: &mut Vec<u8>, text: &str) {
    out.push(u8::try_from(text.len()).unwrap_or(u8::MAX).min(0x7f));
    if let Some(rest) = text.len().checked_sub(0x7f) {
        prost::encoding::encode_varint(rest as u64, out);
    }
    out.extend(text.as_bytes());
}

/// Returns the request for a target of the form `HOST:PORT[/SERVICE]`.
pub(crate) fn request(target: &str, uses_tls: bool) -> Vec<u8> {
    let (authority, service) = target.split_once('/').unwrap_or((target, ""));
    let (mut out, mut headers) = (PREFACE.to_vec(), Vec::new());
    for (name, value) in [
        (":method", "POST"),
        (":scheme", if uses_tls { "https" } else { "http" }),
        (":path", "/grpc.health.v1.Health/Check"),
        (":authority", authority),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        headers.push(0);
        put_string(&mut headers, name);
        put_string(&mut headers, value);
    }
    // Both messages have one field, like the wrapper types of protobuf.
    let message = service.to_owned().encode_to_vec();
    let data = [&(message.len() as u64).to_be_bytes()[3..], &message].concat();
    put_frame(&mut out, SETTINGS, 0, &[]);
    put_frame(&mut out, HEADERS, END_HEADERS, &headers);
    put_frame(&mut out, DATA, END_STREAM, &data);
    out
}

/// Judges the input of the connection. Returns `None` while the response is incomplete.
pub(crate) fn judge(mut input: &[u8]) -> Option<Result<(), &'static str>> {
    if *input.get(3)? != SETTINGS {
        return Some(Err("the target does not use HTTP/2; check its port and GRPCUseTLS"));
    }
    let mut data = Vec::new();
    loop {
        let [a, b, c, kind, flags, ..]: [u8; 9] = input.split_off(..9)?.try_into().ok()?;
        let payload = input.split_off(..u32::from_be_bytes([0, a, b, c]) as usize)?;
        match (kind, payload) {
            (DATA, [padding, rest @ ..]) if flags & PADDED != 0 => {
                data.extend(&rest[..rest.len().saturating_sub((*padding).into())])
            }
            (DATA, _) => data.extend(payload),
            _ => {}
        }
        if kind == RST_STREAM || matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            return Some(match data.get(5..).and_then(|message| i32::decode(message).ok()) {
                Some(1) => Ok(()),
                Some(2) => Err("serving status: NOT_SERVING"),
                Some(_) => Err("serving status: UNKNOWN; check the name of the service"),
                None => Err("the call failed; the target lacks this service or grpc.health.v1"),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_response_with_the_status_serving_passes() {
        for (data, passes) in
            [(&b"\0\0\0\0\x02\x08\x01"[..], true), (b"\0\0\0\0\x02\x08\x02", false), (b"", false)]
        {
            let mut input = Vec::new();
            put_frame(&mut input, SETTINGS, 0, &[]);
            data.chunks(4).for_each(|part| put_frame(&mut input, DATA, 0, part));
            put_frame(&mut input, HEADERS, END_STREAM | END_HEADERS, &[0x88]);
            assert!((0..input.len()).all(|end| judge(&input[..end]).is_none()));
            assert_eq!(judge(&input).map(|it| it.is_ok()), Some(passes));
        }
        assert!(judge(b"HTTP/1.1 400").unwrap().is_err());
    }
}
