//! The float types in which Redis keeps arrays of numbers. A document is text here, so it stores
//! the digits that Redis prints for them.

use half::{bf16, f16};

use crate::{Document, Error, Json, Number, Result, Type, VALUE_BYTES_MAX, Work};

/// The type of a float.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs)]
pub enum Precision {
    Bf16,
    F16,
    F32,
    F64,
}

impl Precision {
    /// Parses the argument of `FPHA`.
    #[must_use]
    pub fn parse(name: &[u8]) -> Option<Precision> {
        Some(match &name.to_ascii_uppercase()[..] {
            b"BF16" => Precision::Bf16,
            b"FP16" => Precision::F16,
            b"FP32" => Precision::F32,
            b"FP64" => Precision::F64,
            _ => return None,
        })
    }

    /// Returns the nearest float of this type, which may be infinite. A direct conversion to 16
    /// bits would round differently on different CPUs.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "it is meant to round")]
    pub fn round(self, number: f64) -> f64 {
        match self {
            Precision::Bf16 => bf16::from_f32(number as f32).into(),
            Precision::F16 => f16::from_f32(number as f32).into(),
            Precision::F32 => (number as f32).into(),
            Precision::F64 => number,
        }
    }

    /// Returns the number with the fewest digits that rounds to `exact`, a float of this type. As
    /// in Redis, an integer of 16 bits keeps all its digits.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "it is a float of that type")]
    pub fn shorten(self, exact: f64) -> f64 {
        match self {
            Precision::F64 => exact,
            Precision::F32 => format!("{:e}", exact as f32).parse().expect("it is a float"),
            _ if exact.fract() == 0.0 => exact,
            _ => {
                let scales = std::iter::successors(Some(10.0), |scale| Some(scale * 10.0));
                let scales = scales.take_while(|scale| exact.abs() * scale < 1e5);
                let mut candidates = scales.map(|scale| (exact * scale).round() / scale);
                candidates.find(|it| self.round(*it) == exact).unwrap_or(exact)
            }
        }
    }

    /// Rounds the numbers in the arrays of a document.
    ///
    /// # Errors
    /// A number is out of range, or a limit is exceeded.
    pub fn apply(self, document: &mut Document, work: &mut Work) -> Result {
        let mut text = Vec::with_capacity(document.text.len());
        self.put(document.json(), work, &mut text)?;
        document.text = text;
        Ok(())
    }

    /// Redis drops the type of an array at its first element that is not a number. It then prints
    /// the numbers before that as doubles.
    fn put(self, value: Json<'_>, work: &mut Work, out: &mut Vec<u8>) -> Result {
        let text = value.text();
        work.spend(text.len())?;
        if !value.is_container() {
            out.extend_from_slice(text);
            return Ok(());
        }
        let mut is_rounded = value.kind() == Type::Array;
        let is_typed = is_rounded && value.children().all(|it| it.kind() == Type::Number);
        out.push(text[0]);
        for (at, (name, child)) in value.members().enumerate() {
            out.extend((at > 0).then_some(b','));
            out.extend(name.text().iter().chain((!name.text().is_empty()).then_some(&b':')));
            let number = child.number().filter(|_| is_rounded).map(|it| self.round(it.to_f64()));
            is_rounded = number.is_some();
            match number {
                None => self.put(child, work, out)?,
                Some(number) if !number.is_finite() => return Err(Error::OutOfRange(self.name())),
                Some(number) if is_typed => Number::Float(self.shorten(number)).put(out),
                Some(number) => Number::Float(number).put(out),
            }
            if out.len() > VALUE_BYTES_MAX {
                break;
            }
        }
        out.push(text[text.len() - 1]);
        if out.len() > VALUE_BYTES_MAX { Err(Error::TooLarge) } else { Ok(()) }
    }

    fn name(self) -> &'static str {
        match self {
            Precision::Bf16 => "BF16",
            Precision::F16 => "F16",
            Precision::F32 => "F32",
            Precision::F64 => "F64",
        }
    }
}
