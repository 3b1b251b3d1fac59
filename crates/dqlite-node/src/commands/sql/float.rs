//! Floats as SQL literals. SQLite's own `printf` is no help: releases 3.47 to 3.50 round very large and very small ones.

/// Significant digits, as in dumps of SQLite's shell. Old releases misread some numbers that have only 17.
const DIGITS: usize = 20;

/// A literal that reads back as the same float, in the layout of `%!.20g`.
pub fn literal(number: f64) -> String {
    if number.is_infinite() {
        return if number < 0.0 { "-1e999" } else { "1e999" }.to_owned();
    }
    let scientific = format!("{:.*e}", DIGITS - 1, number.abs());
    let sign = if number < 0.0 { "-" } else { "" };
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse::<isize>().unwrap_or_default() {
        exponent @ -4..20 => {
            // Moving the point takes half the time of printing the number again.
            let zeros = "0".repeat(exponent.min(0).unsigned_abs());
            let digits =
                [&zeros, mantissa.get(..1).unwrap_or_default(), mantissa.get(2..).unwrap_or_default()]
                    .concat();
            let (whole, fraction) = digits.split_at(exponent.max(0).unsigned_abs() + 1);
            without_zeros(&[sign, whole, ".", fraction].concat())
        }
        exponent => format!("{sign}{}e{exponent:+03}", without_zeros(mantissa)),
    }
}

/// An expression for a finite float that no release rounds: its mantissa, scaled by powers of two.
pub fn binary_expression(number: f64) -> String {
    const FRACTION_BITS: u64 = 52;
    /// The stored exponent at which the mantissa's last bit is worth 1.
    const UNSCALED: u64 = 1023 + FRACTION_BITS;
    /// The largest power of two that is an SQL integer.
    const STEP: u64 = 62;
    let bits = number.abs().to_bits();
    // Subnormal numbers have the scale of the exponent 1, without its implicit bit.
    let exponent = (bits >> FRACTION_BITS).max(1);
    let mantissa = bits - ((exponent - 1) << FRACTION_BITS);
    let operator = if exponent < UNSCALED { '/' } else { '*' };
    let distance = exponent.abs_diff(UNSCALED);
    let steps = (0..distance / STEP).map(|_| STEP).chain([distance % STEP]);
    let start = format!("{}1.0*{mantissa}", if number < 0.0 { "-" } else { "" });
    steps.fold(start, |sql, step| format!("{sql}{operator}{}", 1_u64 << step))
}

/// A decimal fraction without its trailing zeros, except for one after the point.
fn without_zeros(fraction: &str) -> String {
    let short = fraction.trim_end_matches('0');
    if short.ends_with('.') { format!("{short}0") } else { short.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::literal;

    #[test]
    fn floats_have_the_layout_of_sqlites_shell() {
        for (number, expected) in [
            (-0.0, "0.0"),
            (1.5, "1.5"),
            (0.1, "0.10000000000000000555"),
            (-1e15, "-1000000000000000.0"),
            (1e19, "10000000000000000000.0"),
            (1e20, "1.0e+20"),
            (0.000_244_140_625, "0.000244140625"),
            (0.000_061_035_156_25, "6.103515625e-05"),
            (f64::MAX, "1.7976931348623157081e+308"),
            (5e-324, "4.9406564584124654418e-324"),
            (f64::NEG_INFINITY, "-1e999"),
        ] {
            assert_eq!(literal(number), expected);
        }
    }

    #[test]
    fn no_float_is_rounded() {
        let seed = std::env::var("DQLITE_TEST_SEED").map_or(1, |text| text.parse().unwrap());
        let mut random = fastrand::Rng::with_seed(seed);
        for number in (0..10_000).map(|_| f64::from_bits(random.u64(..))).filter(|number| !number.is_nan()) {
            assert_eq!(literal(number).parse(), Ok(number));
        }
    }
}
