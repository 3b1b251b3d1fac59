//! The notation of a column: its decimal mark, or its order of day and month. A value with two readings, such as `1,234`
//! or `3/4/2023`, takes the notation that the column's other values require.

use std::fmt;

use super::column::excerpt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notation {
    DecimalPoint,
    DecimalComma,
    DayFirst,
    MonthFirst,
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
    is_used: bool,
}

#[derive(Debug)]
struct Example {
    notation: Notation,
    /// The value and its line, for messages.
    text: String,
}

impl Evidence {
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

    /// The only notation that fits all values, if there is one.
    pub fn notation(&self) -> Option<Notation> {
        self.first.as_ref().filter(|_| self.contrary.is_none()).map(|first| first.notation)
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
        Ambiguous(match self.first.as_ref().zip(self.contrary.as_ref()) {
            Some((first, contrary)) => format!(
                "{cause}, and the column has both {} and {}: correct the values that differ from the rest, then {remedy}",
                first.text, contrary.text
            ),
            None => format!("{cause}: {remedy}"),
        })
    }
}
