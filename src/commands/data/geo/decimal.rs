//! Prints coordinates and distances with integer arithmetic, which is faster than `format!`.

/// Returns the text of `format!("{number:.DECIMALS$}")`, for 1 to 17 decimals.
pub(super) fn fixed<const DECIMALS: u32>(number: f64) -> String {
    let unit = 10_u64.pow(DECIMALS);
    let Some(scaled) = scale(number.abs(), unit) else {
        return format!("{number:.*}", DECIMALS as usize);
    };
    let (mut whole, mut fraction) = (itoa::Buffer::new(), itoa::Buffer::new());
    let sign = if number < 0.0 { "-" } else { "" };
    // Adding the unit keeps the fraction's leading zeros.
    [sign, whole.format(scaled / unit), ".", &fraction.format(unit + scaled % unit)[1..]].concat()
}

/// Returns the exact product, rounded half to even, unless the magnitude is very small or large.
fn scale(magnitude: f64, unit: u64) -> Option<u64> {
    // A normal double is its 53-bit mantissa divided by 2 to the power of `shift`.
    let bits = magnitude.to_bits();
    let shift = 1075_u64.checked_sub(bits >> 52).filter(|shift| (1..128).contains(shift))?;
    let product = u128::from(bits & ((1 << 52) - 1) | 1 << 52) * u128::from(unit);
    let below_half = (1 << (shift - 1)) - 1;
    ((product + below_half + (product >> shift & 1)) >> shift).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_that_of_the_standard_library() {
        // The first two steps produce ties at 4 and at 17 decimals.
        let steps =
            [1.0 / 32.0, 1.0 / 262_144.0, 0.123_456_789, 0.999_99, 1e-5, 1e-19, 1e-25, 7e12];
        for step in steps.into_iter().chain([-0.0, f64::INFINITY]) {
            for number in (-2000..2000).map(|count| f64::from(count) * step) {
                assert_eq!(fixed::<4>(number), format!("{number:.4}"));
                assert_eq!(fixed::<17>(number), format!("{number:.17}"));
            }
        }
    }
}
