//! Reads numbers as people and spreadsheets write them. A field is tried with each decimal mark, and must have one value,
//! unless the user or the other values of its column decide the mark.

use anyhow::{Context, bail, ensure};

use super::column::{CORRECT_IT, excerpt, is_number};
use super::notation::{Ambiguous, Evidence, Notation};

/// The signs between groups of digits.
const GROUP_MARKS: [char; 8] = [',', '.', ' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}'];

const NAME_THE_MARK: &str = "name the decimal mark with --decimal . or --decimal ,";

/// The numbers of one file.
pub struct Numbers {
    /// The decimal mark, if the user has named it.
    decimal: Option<Notation>,
    /// Locales that separate fields with semicolons use the comma as the decimal mark.
    has_semicolons: bool,
    /// The first field that needs a decimal comma.
    with_comma: Option<String>,
    /// The first field like `1.234`, whose point was taken for the decimal mark.
    with_point: Option<String>,
    /// The first field that needs a decimal point.
    needs_point: Option<String>,
    /// A value of any column that needs a decimal point, and one that needs a comma, if a survey has found them.
    surveyed: [Option<String>; 2],
}

impl Numbers {
    pub fn new(decimal: Option<Notation>, separator: Option<u8>) -> Self {
        Self {
            decimal,
            has_semicolons: separator == Some(b';'),
            with_comma: None,
            with_point: None,
            needs_point: None,
            surveyed: [None, None],
        }
    }

    pub fn handle_survey(&mut self, columns: &[Evidence]) {
        self.surveyed = [Notation::DecimalPoint, Notation::DecimalComma]
            .map(|mark| columns.iter().find_map(|column| column.example(mark)).map(str::to_owned));
    }

    /// A file with both decimal marks may have a typing error, such as `1,23` for `1,230`.
    pub fn warning(&self) -> Option<String> {
        let (point, comma) = self.needs_point.as_ref().zip(self.with_comma.as_ref())?;
        Some(format!("{point:.60} was read with a decimal point, but {comma:.60} with a decimal comma"))
    }

    /// The field as an SQL number.
    pub fn real(&mut self, field: &str, column: &mut Evidence) -> anyhow::Result<String> {
        if matches!(field, "inf" | "Inf" | "-inf" | "-Inf") {
            return Ok(if field.starts_with('-') { "-9e999" } else { "9e999" }.to_owned());
        }
        let plain = self.plain(field, !self.has_semicolons, column)?;
        ensure!(plain.parse().is_ok_and(f64::is_finite), "a number below 1.8e308 expected");
        Ok(plain)
    }

    pub fn integer(&mut self, field: &str, column: &mut Evidence) -> anyhow::Result<String> {
        let plain = self.plain(field, false, column)?;
        let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
        let is_whole = fraction.bytes().all(|byte| byte == b'0');
        if !is_whole
            && required_mark(field).is_none()
            && let Some(note) = column.note()
        {
            bail!(
                "an integer expected, found a fraction, since {note}: correct the value that is wrong, or give the \
                 column another type if it has fractions"
            );
        }
        // Reject exponents: spreadsheets write long integers that way, and drop digits when they do.
        match whole.parse::<i64>() {
            Ok(integer) if is_whole => Ok(integer.to_string()),
            _ => bail!(
                "an integer of at most 64 bits expected, with all its digits: correct it, or give the column another type"
            ),
        }
    }

    /// `trusts_point` says whether `1.234` is a fraction, as programs write it.
    fn plain(&mut self, field: &str, trusts_point: bool, column: &mut Evidence) -> anyhow::Result<String> {
        let text = in_ascii(field);
        let readings = (reading(&text, '.'), reading(&text, ','));
        if let Some(mark) = self.decimal
            && readings != (None, None)
        {
            let plain = if mark == Notation::DecimalPoint { readings.0 } else { readings.1 };
            return plain
                .with_context(|| format!("{mark} expected, as --decimal says, found the other mark"));
        }
        let plain = match readings {
            (None, None) => bail!("a number without units expected: {CORRECT_IT}"),
            (Some(point), Some(comma)) if point != comma => {
                let is_usual = trusts_point && point == text;
                match column.notation() {
                    Some(Notation::DecimalPoint) if is_usual => point,
                    // A comma never overturns the usual reading: one typing error would multiply a column by 1,000.
                    Some(mark @ (Notation::DecimalPoint | Notation::DecimalComma)) if !is_usual => {
                        column.handle_used();
                        if mark == Notation::DecimalPoint { point } else { comma }
                    }
                    _ if is_usual => {
                        self.with_point.get_or_insert(text);
                        point
                    }
                    _ => bail!(self.refusal("the mark may separate thousands or decimals", column)),
                }
            }
            (Some(point), Some(_)) => point,
            (Some(point), None) => {
                self.needs_point.get_or_insert(text);
                point
            }
            (None, Some(comma)) => {
                self.with_comma.get_or_insert(text);
                comma
            }
        };
        if let (Some(point), Some(comma)) = (&self.with_point, &self.with_comma) {
            let cause =
                format!("the point in {point} may separate thousands, since the file also has {comma:.60}");
            bail!(self.refusal(&cause, column));
        }
        Ok(plain)
    }

    /// The error for a value with two readings. `--decimal` holds for all columns, so it offers no mark that a value of
    /// the file contradicts.
    fn refusal(&self, cause: &str, column: &Evidence) -> Ambiguous {
        let known = |surveyed: &Option<String>, seen: &Option<String>| {
            surveyed.clone().or_else(|| seen.as_ref().map(|text| excerpt(text.as_bytes())))
        };
        let [point, comma] = &self.surveyed;
        let remedy = match (known(point, &self.needs_point), known(comma, &self.with_comma)) {
            (Some(point), None) => {
                format!(
                    "correct {point} if it is a typing error, or else name the decimal mark with --decimal ."
                )
            }
            (None, Some(comma)) => {
                format!(
                    "correct {comma} if it is a typing error, or else name the decimal mark with --decimal ,"
                )
            }
            (Some(point), Some(comma)) if !column.is_contradictory() => {
                format!(
                    "write all numbers with one decimal mark, unlike {point} and {comma}, then {NAME_THE_MARK}"
                )
            }
            (Some(_), Some(_)) | (None, None) => NAME_THE_MARK.to_owned(),
        };
        column.refusal(cause, &remedy)
    }
}

/// The decimal mark without which the field is no number.
pub fn required_mark(field: &str) -> Option<Notation> {
    let text = in_ascii(field);
    match (reading(&text, '.'), reading(&text, ',')) {
        (Some(_), None) => Some(Notation::DecimalPoint),
        (None, Some(_)) => Some(Notation::DecimalComma),
        (Some(_), Some(_)) | (None, None) => None,
    }
}

fn in_ascii(field: &str) -> String {
    field.trim().chars().map(ascii_form).collect()
}

/// Replaces typographic minus signs, and the full-width characters of East Asian keyboards.
fn ascii_form(sign: char) -> char {
    const FULL_WIDTH_OFFSET: u32 = '０' as u32 - '0' as u32;
    match sign {
        '\u{2212}' | '\u{2013}' => '-',
        '＋'..='９' => char::from_u32(u32::from(sign) - FULL_WIDTH_OFFSET).unwrap_or(sign),
        _ => sign,
    }
}

/// The number without groups and with a decimal point, if it is valid with this decimal mark.
fn reading(text: &str, decimal: char) -> Option<String> {
    let (whole, fraction) = text.split_at(text.find(decimal).unwrap_or(text.len()));
    if let Some(mark) = whole.chars().find(|it| GROUP_MARKS.contains(it))
        && !is_grouped(whole.trim_start_matches(['+', '-']), mark)
    {
        return None;
    }
    let plain = whole.replace(GROUP_MARKS, "") + &fraction.replacen(decimal, ".", 1);
    is_number(plain.as_bytes()).then_some(plain)
}

/// Whether the digits are grouped in thousands, or in India's lakhs and crores.
fn is_grouped(digits: &str, mark: char) -> bool {
    let lengths: Vec<usize> = digits.split(mark).map(str::len).collect();
    let [first, middle @ .., 3] = lengths.as_slice() else { return false };
    let has_groups_of = |size| (1..=size).contains(first) && middle.iter().all(|length| *length == size);
    !digits.starts_with('0')
        && digits.chars().all(|it| it == mark || it.is_ascii_digit())
        && (has_groups_of(3) || (mark == ',' && has_groups_of(2)))
}

#[cfg(test)]
mod tests {
    use super::{Evidence, Notation, Numbers};

    #[test]
    fn a_number_with_one_reading_equals_its_clean_form() {
        for (clean, typed) in [
            ("1234.5", "1,234.5|1.234,5|1234,5|1 234,5|1\u{202f}234.5|1'234.5"),
            ("-1234567", "-1,234,567|\u{2212}1.234.567|-1\u{a0}234\u{a0}567|-12,34,567"),
            ("0.125", "0,125|０．１２５"),
            ("1234.567", "1234,567|1,234.567|1.234,567"),
            ("1.5e-3", "1,5e-3"),
            ("1.234", "1.234"),
        ] {
            for field in typed.split('|') {
                assert_eq!(
                    Numbers::new(None, None).real(field, &mut Evidence::default()).unwrap(),
                    clean,
                    "{field}"
                );
            }
        }
        for field in
            "1,234|-12,345|1,2,3|12 34|1.2.3|1,23.4|1,234 567|1.234,5.6|5%|$5|,|--1|10.10.10.100".split('|')
        {
            Numbers::new(None, None).real(field, &mut Evidence::default()).expect_err(field);
        }
    }

    #[test]
    fn a_file_with_both_decimal_marks_gets_a_warning() {
        let mut numbers = Numbers::new(None, None);
        for field in ["7", "1,23", "1,234.5"] {
            assert_eq!(numbers.warning(), None);
            numbers.real(field, &mut Evidence::default()).unwrap();
        }
        assert!(numbers.warning().unwrap().contains("1,23 with"));
    }

    #[test]
    fn the_decimal_mark_settles_the_others() {
        for (mark, expected) in
            [(Notation::DecimalPoint, ["1234", "1.234"]), (Notation::DecimalComma, ["1.234", "1234"])]
        {
            let mut numbers = Numbers::new(Some(mark), Some(b';'));
            assert_eq!(
                ["1,234", "1.234"].map(|field| numbers.real(field, &mut Evidence::default()).unwrap()),
                expected
            );
        }
        Numbers::new(Some(Notation::DecimalComma), None).real("1.5", &mut Evidence::default()).unwrap_err();
    }

    #[test]
    fn a_decimal_comma_anywhere_in_the_file_makes_a_point_doubtful() {
        for [first, second] in [["1.234", "1,5"], ["1,5", "1.234"], ["1.234.567", "1.234"]] {
            let mut numbers = Numbers::new(None, Some(b'\t'));
            numbers.real(first, &mut Evidence::default()).unwrap();
            numbers.real(second, &mut Evidence::default()).unwrap_err();
        }
    }
}
