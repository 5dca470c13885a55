//! The `struct` library, which packs numbers and strings as C structures on a 64-bit machine.

use std::ffi::c_int;

use super::api::{Function, GLOBALS, Kind, Lua};
use super::base::put_functions;
use super::built::Built;
use crate::numbers::to_integer;

const FUNCTIONS: &[(&[u8], Function)] = &[(b"pack", pack), (b"unpack", unpack), (b"size", size)];

/// Registers the library as a global.
pub fn open(lua: Lua) {
    lua.push_table(0, FUNCTIONS.len());
    put_functions(lua, FUNCTIONS);
    lua.set_name(GLOBALS, b"struct");
}

/// The widest integer, in bytes.
const INTEGER_BYTES_MAX: usize = 32;

/// A parser for a format string: letters, some followed by a number.
struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    align: usize,
}

/// The type of a format element.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Element {
    Integer {
        is_signed: bool,
    },
    Float,
    Double,
    Padding,
    /// A fixed-length string. With size 0, the length comes from the argument or the previous
    /// value.
    Characters,
    /// A NUL-terminated string.
    Text,
}

impl<'a> Format<'a> {
    fn of(lua: Lua) -> Format<'a> {
        let format: &[u8] = lua.check_text(1);
        lua.surcharge(format.len());
        let end = memchr::memchr(0, format).unwrap_or(format.len());
        Format { rest: &format[..end], is_big_endian: cfg!(target_endian = "big"), align: 1 }
    }

    fn number(&mut self, lua: Lua, otherwise: usize) -> usize {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(digits);
        self.rest = rest;
        if digits.is_empty() {
            return otherwise;
        }
        let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<i32>().ok());
        match number {
            Some(number) => usize::try_from(number).expect("it has no sign"),
            None => lua.fail(b"integral size overflow"),
        }
    }

    /// Returns the next element, its size, and the padding that aligns it at offset `before`.
    fn next(&mut self, lua: Lua, before: usize) -> Option<(Element, usize, usize)> {
        loop {
            let (&letter, rest) = self.rest.split_first()?;
            self.rest = rest;
            let is_signed = letter.is_ascii_lowercase();
            let (element, size) = match letter {
                b'b' | b'B' => (Element::Integer { is_signed }, 1),
                b'h' | b'H' => (Element::Integer { is_signed }, 2),
                b'l' | b'L' | b'T' => (Element::Integer { is_signed }, 8),
                b'i' | b'I' => {
                    let size = self.number(lua, 4);
                    if size > INTEGER_BYTES_MAX {
                        fail_with(lua, &[b"integral size ", b" is larger than limit of 32"], size);
                    }
                    (Element::Integer { is_signed }, size)
                }
                b'f' => (Element::Float, 4),
                b'd' => (Element::Double, 8),
                b'x' => (Element::Padding, 1),
                b'c' => (Element::Characters, self.number(lua, 1)),
                b's' => (Element::Text, 0),
                _ => {
                    self.obey(lua, letter);
                    continue;
                }
            };
            let is_aligned = size > 0 && element != Element::Characters;
            // Align with a bit mask, like the C library, even if the size is not a power of 2.
            let unit = if is_aligned { size.min(self.align) } else { 1 };
            let padding = (unit - (before & (unit - 1))) & (unit - 1);
            return Some((element, size, padding));
        }
    }

    /// Applies an option that sets the byte order or alignment of the following elements.
    fn obey(&mut self, lua: Lua, letter: u8) {
        match letter {
            b' ' => {}
            b'<' => self.is_big_endian = false,
            b'>' => self.is_big_endian = true,
            b'!' => {
                self.align = self.number(lua, 8);
                if !self.align.is_power_of_two() {
                    fail_with(lua, &[b"alignment ", b" is not a power of 2"], self.align);
                }
            }
            _ => {
                lua.push_text(b"invalid format option '");
                lua.push_text(&[letter]);
                lua.push_text(b"'");
                lua.concatenate(3);
                lua.refuse_argument_as_on_top(1);
            }
        }
    }
}

/// Raises an error whose message has a number between two strings.
fn fail_with(lua: Lua, [before, behind]: &[&[u8]; 2], number: usize) -> ! {
    lua.push_position(1);
    lua.push_text(before);
    lua.push_count(number);
    lua.push_text(behind);
    lua.concatenate(4);
    lua.raise()
}

extern "C-unwind" fn pack(lua: Lua) -> c_int {
    // A missing argument is nil, as in Redis.
    lua.push_nil();
    let (mut format, mut built, mut argument) = (Format::of(lua), Built::begin(lua), 2);
    while let Some((element, size, padding)) = format.next(lua, built.len()) {
        built.add(lua, &[0; 64][..padding.min(64)]);
        let is_big_endian = format.is_big_endian;
        let mut put = |bytes: &mut [u8]| {
            if is_big_endian {
                bytes.reverse();
            }
            built.add(lua, bytes);
        };
        match element {
            Element::Padding => {
                built.add(lua, &[0]);
                continue;
            }
            Element::Integer { .. } => {
                let bits = to_bits(lua.check_number(argument));
                let mut bytes = [0; INTEGER_BYTES_MAX];
                bytes[..8].copy_from_slice(&bits.to_le_bytes());
                put(&mut bytes[..size]);
            }
            #[expect(clippy::cast_possible_truncation, reason = "it is asked for")]
            Element::Float => put(&mut (lua.check_number(argument) as f32).to_le_bytes()),
            Element::Double => put(&mut lua.check_number(argument).to_le_bytes()),
            Element::Characters | Element::Text => {
                let text = lua.check_text(argument);
                let size = if size == 0 { text.len() } else { size };
                if text.len() < size {
                    lua.refuse_argument(argument + 1, c"string too short");
                }
                built.add(lua, &text[..size]);
                built.add(lua, if element == Element::Text { &[0] } else { &[] });
            }
        }
        argument += 1;
    }
    built.push(lua);
    1
}

/// Converts like a C cast to `unsigned long long` on x86.
#[expect(clippy::cast_possible_truncation, reason = "that is meant")]
fn to_bits(number: f64) -> u64 {
    if number < 9_223_372_036_854_775_808.0 {
        return to_integer(number).cast_unsigned();
    }
    if number < 18_446_744_073_709_551_616.0 { number as u64 } else { 0 }
}

extern "C-unwind" fn unpack(lua: Lua) -> c_int {
    let mut format = Format::of(lua);
    let data = lua.check_text(2);
    let Some(mut at) = usize::try_from(lua.optional_integer(3, 1)).unwrap_or(0).checked_sub(1)
    else {
        lua.refuse_argument(3, c"offset must be 1 or greater")
    };
    let mut count = 0;
    while let Some((element, mut size, padding)) = format.next(lua, at) {
        at += padding;
        lua.make_room(2);
        if element == Element::Characters && size == 0 {
            if count == 0 || lua.kind(-1) != Kind::Number {
                lua.fail(b"format 'c0' needs a previous size");
            }
            size = usize::try_from(to_integer(lua.number(-1))).unwrap_or(usize::MAX);
            lua.pop(1);
            count -= 1;
        }
        let Some(part) = data.get(at..).filter(|rest| rest.len() >= size) else {
            lua.refuse_argument(2, c"data string too short")
        };
        let bytes = &part[..size];
        let in_order = |bytes: &mut [u8]| {
            if format.is_big_endian {
                bytes.reverse();
            }
        };
        match element {
            Element::Padding => count -= 1,
            Element::Integer { is_signed } => {
                lua.push_number(integer(bytes, is_signed, format.is_big_endian));
            }
            Element::Float => {
                let mut bytes: [u8; 4] = *bytes.first_chunk().expect("4 bytes");
                in_order(&mut bytes);
                lua.push_number(f32::from_le_bytes(bytes).into());
            }
            Element::Double => {
                let mut bytes: [u8; 8] = *bytes.first_chunk().expect("8 bytes");
                in_order(&mut bytes);
                lua.push_number(f64::from_le_bytes(bytes));
            }
            Element::Characters => lua.push_text(bytes),
            Element::Text => {
                let Some(end) = memchr::memchr(0, part) else {
                    lua.surcharge(part.len() / super::BYTES_PER_STEP);
                    lua.fail(b"unfinished string in data")
                };
                lua.push_text(&part[..end]);
                size = end + 1;
            }
        }
        count += 1;
        at += size;
    }
    lua.push_count(at + 1);
    count + 1
}

/// Decodes the low 64 bits of an integer of any width.
fn integer(bytes: &[u8], is_signed: bool, is_big_endian: bool) -> f64 {
    let join = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
    let number = match is_big_endian {
        true => bytes.iter().fold(0, join),
        false => bytes.iter().rev().fold(0, join),
    };
    if !is_signed {
        return number as f64;
    }
    let unused = 64 - 8 * u32::try_from(bytes.len().clamp(1, 8)).expect("at most 8");
    ((number << unused).cast_signed() >> unused) as f64
}

extern "C-unwind" fn size(lua: Lua) -> c_int {
    let (mut format, mut total) = (Format::of(lua), 0_usize);
    while let Some((element, size, padding)) = format.next(lua, total) {
        match element {
            Element::Text => lua.refuse_argument(1, c"option 's' has no fixed size"),
            Element::Characters if size == 0 => {
                lua.refuse_argument(1, c"option 'c0' has no fixed size")
            }
            _ => total = total.saturating_add(size + padding),
        }
    }
    lua.push_number(f64::from(u32::try_from(total).unwrap_or(u32::MAX)));
    1
}
