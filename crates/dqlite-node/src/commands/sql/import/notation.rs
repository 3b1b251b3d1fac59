//! The notation of a column: its decimal mark, or its order of day and month. A value with two readings, such as `1,234`
//! or `3/4/2023`, takes the notation that the column's other values require, unless those are so few that they may be
//! typing errors.

use std::fmt;

use super::column::excerpt;

/// For how many values with two readings each witness decides. A witness is a value that requires a notation. Numbers
/// with three decimals reach this share if their trailing zeros are left out.
const DECIDED_BY_EACH: u64 = 10;

/// The same for the only witness of a decimal mark, which one wrong or missing key produces.
const DECIDED_BY_ONE_NUMBER: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notation {
    DecimalPoint,
    DecimalComma,
    DayFirst,
    MonthFirst,
}

impl Notation {
    pub fn is_for_numbers(self) -> bool {
        matches!(self, Self::DecimalPoint | Self::DecimalComma)
    }

    /// The option that names it.
    pub fn option(self) -> &'static str {
        if self.is_for_numbers() { "--decimal" } else { "--date-order" }
    }
}

/// What a value shows of its column's notation.
#[derive(Clone, Copy)]
pub enum Clue {
    Requires(Notation),
    TwoReadings,
}

impl fmt::Display for Notation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DecimalPoint => "a decimal point",
            Self::DecimalComma => "a decimal comma",
            Self::DayFirst => "the day before the month",
            Self::MonthFirst => "the month before the day",
        })
    }
}

/// The refusal of a value with two readings.
#[derive(Debug)]
pub struct Ambiguous(String);

impl fmt::Display for Ambiguous {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Ambiguous {}

/// What the values of one column show of its notation.
#[derive(Debug, Default)]
pub struct Evidence {
    /// The first value that requires a notation, and the first that requires the other.
    first: Option<Example>,
    contrary: Option<Example>,
    /// How many values a survey has found that require a notation, and how many with two readings.
    witnesses: u64,
    ambiguous: u64,
    is_used: bool,
}

#[derive(Debug)]
struct Example {
    notation: Notation,
    /// The value and its line, for messages.
    text: String,
}

impl Evidence {
    /// Counts a value of the survey.
    pub fn count(&mut self, clue: Clue, line: u64, value: &str) {
        match clue {
            Clue::Requires(notation) => {
                self.witnesses += 1;
                self.add(notation, line, value);
            }
            Clue::TwoReadings => self.ambiguous += 1,
        }
    }

    /// Records a value that is valid only in this notation.
    pub fn add(&mut self, notation: Notation, line: u64, value: &str) {
        let slot = match &self.first {
            None => &mut self.first,
            Some(first) if first.notation != notation => &mut self.contrary,
            Some(_) => return,
        };
        slot.get_or_insert_with(|| Example {
            notation,
            text: format!("{} in line {line}", excerpt(value.as_bytes())),
        });
    }

    /// The only notation that fits all values, if a survey has found enough witnesses of it.
    pub fn notation(&self) -> Option<Notation> {
        let first = self.first.as_ref().filter(|_| self.contrary.is_none())?;
        (self.witnesses > 0 && !self.has_few_witnesses()).then_some(first.notation)
    }

    fn has_few_witnesses(&self) -> bool {
        let is_number = self.first.as_ref().is_some_and(|first| first.notation.is_for_numbers());
        match self.witnesses {
            0 => false,
            1 if is_number => self.ambiguous > DECIDED_BY_ONE_NUMBER,
            count => self.ambiguous > count.saturating_mul(DECIDED_BY_EACH),
        }
    }

    /// Whether the witnesses outnumber the values that they would decide.
    pub fn has_majority(&self) -> bool {
        self.witnesses > self.ambiguous
    }

    /// The first value that requires this notation, with its line.
    pub fn example(&self, notation: Notation) -> Option<&str> {
        self.first.iter().chain(&self.contrary).find(|it| it.notation == notation).map(|it| it.text.as_str())
    }

    pub fn is_contradictory(&self) -> bool {
        self.contrary.is_some()
    }

    /// Records that the notation has decided how a value is read.
    pub fn handle_used(&mut self) {
        self.is_used = true;
    }

    pub fn is_used(&self) -> bool {
        self.is_used
    }

    /// What the user must be told, if the notation has decided a value.
    pub fn note(&self) -> Option<String> {
        let Example { notation, text } = self.first.as_ref().filter(|_| self.is_used)?;
        Some(format!("all values are read with {notation}, as {text} requires"))
    }

    /// The error for a value that has two readings because of `cause`. `remedy` names the option that decides.
    pub fn refusal(&self, cause: &str, remedy: &str) -> Ambiguous {
        Ambiguous(match (&self.first, &self.contrary) {
            (Some(first), Some(contrary)) => format!(
                "{cause}, and the column has both {} and {}: correct the values that differ from the rest, then {remedy}",
                first.text, contrary.text
            ),
            (Some(first), None) if self.has_few_witnesses() => format!(
                "{cause}, and {} value(s) like {} are too few to decide for {} others: {remedy}",
                self.witnesses, first.text, self.ambiguous
            ),
            _ => format!("{cause}: {remedy}"),
        })
    }
}
