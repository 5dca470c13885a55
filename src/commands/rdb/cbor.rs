//! Converts the CBOR (RFC 8949) in which Redis 8.8 saves a document to JSON text. Arrays of numbers
//! can be little-endian typed arrays (RFC 8746).

use half::{bf16, f16};
use kvorum_json::{Number, Precision, put_string};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{JSON_DEPTH_MAX, VALUE_BYTES_MAX};

use super::{Error, Result, check_limit, ensure};

/// Redis's own tag for an array of bfloat16.
const BFLOAT16: u64 = 65_536;

/// The parser must still check the text: a name may be repeated, or not be a string.
pub(super) fn to_json(mut input: &[u8], rules: Rules) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    convert(&mut input, 0, rules, &mut out)?;
    ensure(input.is_empty()).map(|()| out)
}

fn take<'a>(input: &mut &'a [u8], len: u64) -> Result<&'a [u8]> {
    usize::try_from(len).ok().and_then(|len| input.split_off(..len)).ok_or(Error::Malformed)
}

/// Returns the major type of an item, the width of its argument, and the argument.
fn head(input: &mut &[u8]) -> Result<(u8, u8, u64)> {
    let first = take(input, 1)?[0];
    let width = match first & 31 {
        small @ ..24 => return Ok((first >> 5, 0, small.into())),
        code @ 24..28 => 1 << (code - 24),
        _ => return Err(Error::Malformed),
    };
    Ok((first >> 5, width, big_endian(take(input, width.into())?.iter())))
}

fn big_endian<'a>(bytes: impl Iterator<Item = &'a u8>) -> u64 {
    bytes.fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn float(width: u8, bits: u64) -> Option<Number> {
    Number::float(match width {
        2 => f16::from_bits(bits.try_into().ok()?).to_f64(),
        4 => f32::from_bits(bits.try_into().ok()?).into(),
        _ => f64::from_bits(bits),
    })
}

fn convert(input: &mut &[u8], depth: usize, rules: Rules, out: &mut Vec<u8>) -> Result {
    if depth > JSON_DEPTH_MAX {
        return Err(kvorum_json::Error::TooDeep.into());
    }
    match head(input)? {
        (0, _, number) => Number::Integer(number.into()).put(out),
        (1, _, number) => Number::Integer(-1 - i128::from(number)).put(out),
        (3, _, len) => put_string(take(input, len)?, out),
        (major @ (4 | 5), _, count) => {
            let [open, close] = if major == 4 { *b"[]" } else { *b"{}" };
            out.push(open);
            for at in 0..count {
                out.extend((at > 0).then_some(b','));
                convert(input, depth + 1, rules, out)?;
                if major == 5 {
                    out.push(b':');
                    convert(input, depth + 1, rules, out)?;
                }
            }
            out.push(close);
        }
        (6, _, tag) => convert_typed(input, tag, rules, out)?,
        (7, 0, 20) => out.extend(b"false"),
        (7, 0, 21) => out.extend(b"true"),
        (7, 0, 22) => out.extend(b"null"),
        (7, width @ 2.., bits) => float(width, bits).ok_or(Error::Malformed)?.put(out),
        _ => return Err(Error::Malformed),
    }
    check_limit("document", out.len(), VALUE_BYTES_MAX)
}

fn convert_typed(input: &mut &[u8], tag: u64, rules: Rules, out: &mut Vec<u8>) -> Result {
    let width: u8 = match tag {
        64 | 68..=72 | 77..=79 => 1 << (tag & 3),
        84..=86 | BFLOAT16 => 2 << (tag & 3),
        _ => return Err(Error::Malformed),
    };
    let ((major, _, len), unused) = (head(input)?, 64 - 8 * width);
    ensure(major == 2 && len.is_multiple_of(width.into()))?;
    let numbers = take(input, len)?.chunks(width.into()).map(|bytes| {
        let bits = big_endian(bytes.iter().rev());
        match tag {
            ..72 => Number::integer(bits.into()),
            72..80 => Number::integer(((bits << unused).cast_signed() >> unused).into()),
            BFLOAT16 => Number::float(bf16::from_le_bytes([bytes[0], bytes[1]]).to_f64()),
            _ => float(width, bits),
        }
    });
    // Redis also chooses a short type by itself if that loses nothing. The client has then written
    // all digits of numbers such as 100.25, which the shortest ones would change.
    let is_plain = |it: f64| (it * 16.0).fract() == 0.0 && it.abs() < f64::from(1 << 24);
    let shortens =
        rules.shortens_floats && !numbers.clone().flatten().all(|it| is_plain(it.to_f64()));
    let precision = match tag {
        BFLOAT16 if shortens => Precision::Bf16,
        84 if shortens => Precision::F16,
        85 if shortens => Precision::F32,
        _ => Precision::F64,
    };
    out.push(b'[');
    for (at, number) in numbers.enumerate() {
        out.extend((at > 0).then_some(b','));
        match number.ok_or(Error::Malformed)? {
            Number::Float(exact) => Number::Float(precision.shorten(exact)).put(out),
            integer => integer.put(out),
        }
        check_limit("document", out.len(), VALUE_BYTES_MAX)?;
    }
    out.push(b']');
    Ok(())
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_4};

    use super::*;

    fn to_json(cbor: &[u8]) -> Result<Vec<u8>> {
        super::to_json(cbor, Rules::of(NEWEST))
    }

    #[test]
    fn short_floats_have_the_digits_that_redis_prints() {
        let cbor = b"\xd8\x54\x44\xcd\x34\x66\x2e";
        assert_eq!(to_json(cbor), Ok("[0.3,0.1]".into()));
        let old = super::to_json(cbor, Rules::of(RELEASE_0_1_4));
        assert_eq!(old, Ok("[0.300048828125,0.0999755859375]".into()));
        assert_eq!(to_json(b"\xd8\x54\x42\x44\x56"), Ok("[100.25]".into()));
    }

    #[test]
    fn all_types_are_converted_and_every_truncation_is_rejected() {
        let cbor =
            b"\xa2\x61a\x87\x18\x64\x20\xf5\xf6\xf9\x3c\x00\xfb\x3f\xb9\x99\x99\x99\x99\x99\x9a\
            \x62\"\n\x61b\x85\xd8\x40\x42\x01\xff\xd8\x4d\x42\xfe\xff\xd8\x54\x42\x00\xc1\
            \xd8\x55\x44\x00\x00\xc0\x3f\xda\x00\x01\x00\x00\x42\x80\x3f";
        let json =
            r#"{"a":[100,-1,true,null,1.0,0.1,"\"\n"],"b":[[1,255],[-2],[-2.5],[1.5],[1.0]]}"#;
        assert_eq!(to_json(cbor), Ok(json.into()));
        (0..cbor.len()).for_each(|len| assert_eq!(to_json(&cbor[..len]), Err(Error::Malformed)));
        assert!(to_json(&[0x81; 100_000]).is_err() && to_json(b"\xf9\x7c\x00").is_err());
    }
}
