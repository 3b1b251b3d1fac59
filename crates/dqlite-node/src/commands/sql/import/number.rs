//! Reads numbers as people and spreadsheets write them. A field is tried with each decimal mark, and must have one value,
//! unless the user or the other values of its column decide the mark. A column has only one decimal mark.

use std::borrow::Cow;

use anyhow::{Context, bail, ensure};

use super::column::{CORRECT_IT, excerpt, is_number};
use super::notation::{Ambiguous, Clue, Evidence, Notation};

/// The signs between groups of digits.
const GROUP_MARKS: [char; 8] = [',', '.', ' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}'];

const NAME_THE_MARK: &str = "name the decimal mark with --decimal . or --decimal ,";

/// The numbers of one file.
pub struct Numbers {
    /// The decimal mark, if the user has named it.
    decimal: Option<Notation>,
    /// The decimal mark that the separator suggests. Locales that separate fields with semicolons use the comma.
    suggested: Option<Notation>,
    /// The line of the row that is being read.
    line: u64,
    needs_point: Witnesses,
    needs_comma: Witnesses,
    /// The first field with two readings for which the decimal point was assumed.
    assumed_point: Option<String>,
    /// A value of any column that needs a decimal point, and one that needs a comma, if a survey has found them.
    surveyed: [Option<String>; 2],
}

/// The fields so far that need one decimal mark.
#[derive(Default)]
struct Witnesses {
    count: u64,
    /// The first of them, with its line.
    first: Option<String>,
}

impl Numbers {
    pub fn new(decimal: Option<Notation>, separator: Option<u8>) -> Self {
        Self {
            decimal,
            suggested: match separator {
                Some(b';') => Some(Notation::DecimalComma),
                Some(b',') => Some(Notation::DecimalPoint),
                _ => None,
            },
            line: 0,
            needs_point: Witnesses::default(),
            needs_comma: Witnesses::default(),
            assumed_point: None,
            surveyed: [None, None],
        }
    }

    pub fn begin_row(&mut self, line: u64) {
        self.line = line;
    }

    pub fn handle_survey(&mut self, columns: &[Evidence]) {
        self.surveyed = [Notation::DecimalPoint, Notation::DecimalComma]
            .map(|mark| columns.iter().find_map(|column| column.example(mark)).map(str::to_owned));
    }

    /// After the last row: refuses the only value with its decimal mark in a file that has the other, since `1,23` may
    /// be a typing error for `1,230`.
    pub fn finish(&self) -> anyhow::Result<()> {
        let [point, comma] = [&self.needs_point, &self.needs_comma];
        for (rare, usual) in [(comma, point), (point, comma)] {
            if let (1, Some(lone), Some(other)) = (rare.count, &rare.first, &usual.first) {
                bail!(
                    "expected the decimal mark of {other}, found {lone}, the only number with the other mark: correct it"
                );
            }
        }
        Ok(())
    }

    /// The field as an SQL number.
    pub fn real(&mut self, field: &str, column: &mut Evidence) -> anyhow::Result<String> {
        if matches!(field, "inf" | "Inf" | "-inf" | "-Inf") {
            return Ok(if field.starts_with('-') { "-9e999" } else { "9e999" }.to_owned());
        }
        let plain = self.plain(field, '.', column)?;
        ensure!(plain.parse().is_ok_and(f64::is_finite), "expected a number below 1.8e308");
        Ok(plain)
    }

    pub fn integer(&mut self, field: &str, column: &mut Evidence) -> anyhow::Result<i64> {
        let plain = self.plain(field, ',', column)?;
        let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
        let is_whole = fraction.bytes().all(|byte| byte == b'0');
        if !is_whole
            && matches!(clue(field), Some(Clue::TwoReadings))
            && let Some(note) = column.note()
        {
            bail!(
                "expected an integer, found a fraction, since {note}: correct the value that is wrong, or give the \
                 column another type if it has fractions"
            );
        }
        // Reject exponents: spreadsheets write long integers that way, and drop digits when they do.
        match whole.parse::<i64>() {
            Ok(integer) if is_whole => Ok(integer),
            _ => bail!(
                "expected an integer of at most 64 bits, with all its digits: correct it, or give the column another type"
            ),
        }
    }

    /// A field with two readings and the mark `trusted` is read with a decimal point, unless the file contradicts that:
    /// `1.234` is a fraction, as programs write it, and `1,234` is an integer where one is expected.
    fn plain(&mut self, field: &str, trusted: char, column: &mut Evidence) -> anyhow::Result<String> {
        let text = in_ascii(field);
        let readings = (reading(&text, '.'), reading(&text, ','));
        if let Some(mark) = self.decimal
            && readings != (None, None)
        {
            let plain = if mark == Notation::DecimalPoint { readings.0 } else { readings.1 };
            return (plain.map(Cow::into_owned))
                .with_context(|| format!("expected {mark}, as --decimal says, found the other mark"));
        }
        let plain = match readings {
            (None, None) => bail!("expected a number without units: {CORRECT_IT}"),
            (Some(point), Some(comma)) if point != comma => {
                let is_usual = text.contains(trusted) && self.suggested != Some(Notation::DecimalComma);
                match column.notation().filter(|mark| column.has_majority() || !self.speaks_against(*mark)) {
                    Some(Notation::DecimalPoint) if is_usual => point,
                    // A comma never overturns the usual reading: one typing error would multiply a column by 1,000.
                    Some(mark @ (Notation::DecimalPoint | Notation::DecimalComma)) if !is_usual => {
                        column.handle_used();
                        if mark == Notation::DecimalPoint { point } else { comma }
                    }
                    _ if is_usual => {
                        self.assumed_point.get_or_insert_with(|| text.to_string());
                        point
                    }
                    _ => bail!(self.refusal("the mark may separate thousands or decimals", column)),
                }
            }
            (Some(point), Some(_)) => point,
            (Some(point), None) => {
                self.handle_witness(Notation::DecimalPoint, field, column)?;
                point
            }
            (None, Some(comma)) => {
                self.handle_witness(Notation::DecimalComma, field, column)?;
                comma
            }
        };
        if let (Some(assumed), Some(comma)) = (&self.assumed_point, &self.needs_comma.first) {
            let doubt = if assumed.contains('.') {
                format!("the point in {assumed} may separate thousands")
            } else {
                format!("the comma in {assumed} may separate decimals")
            };
            bail!(self.refusal(&format!("{doubt}, since the file also has {comma}"), column));
        }
        Ok(plain.into_owned())
    }

    /// Records a field that needs this decimal mark. Fails if its column has the other mark too.
    fn handle_witness(&mut self, mark: Notation, field: &str, column: &mut Evidence) -> anyhow::Result<()> {
        column.add(mark, self.line, field);
        if let Some(point) = column.example(Notation::DecimalPoint)
            && let Some(comma) = column.example(Notation::DecimalComma)
        {
            bail!(
                "expected one decimal mark in a column, found both {point} and {comma}: correct the values that differ \
                 from the rest"
            );
        }
        let all = if mark == Notation::DecimalPoint { &mut self.needs_point } else { &mut self.needs_comma };
        all.count += 1;
        all.first.get_or_insert_with(|| format!("{} in line {}", excerpt(field.as_bytes()), self.line));
        Ok(())
    }

    /// Whether the separator or a value of any column points to the other decimal mark.
    fn speaks_against(&self, mark: Notation) -> bool {
        let [point, comma] = &self.surveyed;
        let other = if mark == Notation::DecimalPoint { comma } else { point };
        other.is_some() || self.suggested.is_some_and(|it| it != mark)
    }

    /// The error for a value with two readings. `--decimal` holds for all columns, so it offers no mark that a value of
    /// the file contradicts.
    fn refusal(&self, cause: &str, column: &Evidence) -> Ambiguous {
        let known =
            |surveyed: &Option<String>, seen: &Witnesses| surveyed.clone().or_else(|| seen.first.clone());
        let [point, comma] = &self.surveyed;
        let remedy = match (known(point, &self.needs_point), known(comma, &self.needs_comma)) {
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

/// What the field shows of the decimal mark.
pub fn clue(field: &str) -> Option<Clue> {
    let text = in_ascii(field);
    match (reading(&text, '.'), reading(&text, ',')) {
        (Some(_), None) => Some(Clue::Requires(Notation::DecimalPoint)),
        (None, Some(_)) => Some(Clue::Requires(Notation::DecimalComma)),
        (point, comma) => (point != comma).then_some(Clue::TwoReadings),
    }
}

/// Whether the field has a point or a comma, and is a number with this decimal mark that SQLite would not read as such.
pub fn needs_conversion(field: &str, mark: Notation) -> bool {
    let decimal = if mark == Notation::DecimalPoint { '.' } else { ',' };
    field.contains(['.', ',']) && reading(&in_ascii(field), decimal).is_some_and(|plain| plain != field)
}

fn in_ascii(field: &str) -> Cow<'_, str> {
    let field = field.trim();
    if field.is_ascii() { field.into() } else { field.chars().map(ascii_form).collect() }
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
fn reading(text: &str, decimal: char) -> Option<Cow<'_, str>> {
    let (whole, fraction) = text.split_at(text.find([decimal]).unwrap_or(text.len()));
    let plain: Cow<'_, str> = match whole.chars().find(|it| !it.is_ascii_digit() && GROUP_MARKS.contains(it))
    {
        Some(mark) if !is_grouped(whole.trim_start_matches(['+', '-']), mark) => return None,
        None if decimal == '.' || fraction.is_empty() => text.into(),
        Some(_) | None => (whole.replace(GROUP_MARKS, "") + &fraction.replacen(decimal, ".", 1)).into(),
    };
    is_number(plain.as_bytes()).then_some(plain)
}

/// Whether the digits are grouped in thousands, or in India's lakhs and crores.
fn is_grouped(digits: &str, mark: char) -> bool {
    let mut lengths = digits.split([mark]).map(str::len);
    let (Some(3), Some(first)) = (lengths.next_back(), lengths.next()) else { return false };
    let has_groups_of = |size| (1..=size).contains(&first) && lengths.clone().all(|length| length == size);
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
    fn a_lone_decimal_mark_among_the_other_is_refused() {
        let mut numbers = Numbers::new(None, None);
        for (field, is_accepted) in [("1,23", true), ("1,234.5", false), ("2.5", false), ("2,5", true)] {
            numbers.real(field, &mut Evidence::default()).unwrap();
            assert_eq!(numbers.finish().is_ok(), is_accepted, "{field}");
        }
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
