//! A column of the table, and the kind of values that its declared type implies.

use anyhow::bail;
use dqlite_wire::Value;

/// The advice for a value that its column refuses. `--as-is` is no remedy: it stores text that SQL cannot compute
/// with, in all columns.
pub const CORRECT_IT: &str = "correct it, or name it with --null if it stands for no value";

/// The kind of values that a column's declared type implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    /// Text affinity, under a name such as BLOB SUB_TYPE TEXT.
    TextOrBlob,
    /// No affinity: SQLite stores each value as it is given.
    Untyped,
    /// Numeric affinity, under a name that promises no number, such as UUID or INTEGER_OR_TEXT.
    Mixed,
    Integer,
    Number,
    Date,
    Boolean,
}

impl Kind {
    fn of(declared: &[u8]) -> Self {
        let declared = String::from_utf8_lossy(declared).to_ascii_uppercase();
        let has_text = ["CHAR", "CLOB", "TEXT"].iter().any(|part| declared.contains(part));
        // These follow SQLite's rules for affinity, in which INT comes first.
        match (declared.contains("INT"), has_text, declared.contains("BLOB")) {
            (false, true, false) => return Self::Text,
            (false, true, true) => return Self::TextOrBlob,
            (false, false, true) => return Self::Untyped,
            (true, true, _) | (true, _, true) => return Self::Mixed,
            (_, false, false) if matches!(&*declared, "" | "ANY") => return Self::Untyped,
            (_, false, false) => {}
        }
        let kind = |word| match word {
            "INT" | "INTEGER" | "TINYINT" | "SMALLINT" | "MEDIUMINT" | "BIGINT" => Some(Self::Integer),
            "REAL" | "FLOAT" | "DOUBLE" | "NUMERIC" | "NUMBER" | "DECIMAL" | "DEC" | "MONEY"
            | "SMALLMONEY" => Some(Self::Number),
            "DATE" | "DATETIME" | "TIMESTAMP" | "TIMESTAMPTZ" | "SMALLDATETIME" | "DATETIMEOFFSET" => {
                Some(Self::Date)
            }
            "BOOL" | "BOOLEAN" => Some(Self::Boolean),
            _ => None,
        };
        declared.split(|found: char| !found.is_ascii_alphabetic()).find_map(kind).unwrap_or(Self::Mixed)
    }

    pub fn takes_any_text(self) -> bool {
        matches!(self, Self::Text | Self::TextOrBlob | Self::Untyped | Self::Mixed)
    }
}

#[derive(Clone, Debug)]
pub struct Column {
    name: Vec<u8>,
    pub kind: Kind,
    pub is_required: bool,
}

impl Column {
    /// From a row of `PRAGMA table_info`.
    pub fn of(row: &[Value]) -> anyhow::Result<Self> {
        let [_, Value::Text(name), Value::Text(declared), Value::Integer(not_null), ..] = row else {
            bail!("expected a column, found {row:?}");
        };
        Ok(Self { name: name.clone(), kind: Kind::of(declared), is_required: *not_null != 0 })
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether it can hold both NULL and an empty text.
    pub fn has_two_empty_values(&self) -> bool {
        self.kind.takes_any_text() && !self.is_required
    }
}

/// The beginning of a text, for a message.
pub fn excerpt(text: &[u8]) -> String {
    const CHARS_MAX: usize = 60;
    let text = String::from_utf8_lossy(text);
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("\"{}...\"", text.get(..end).unwrap_or_default()),
        None => format!("\"{text}\""),
    }
}

/// Whether the field is a number as programs write them.
pub fn is_number(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    let mut signs = text.iter().filter(|byte| !byte.is_ascii_digit());
    match (signs.next(), signs.next()) {
        (None, _) => !text.is_empty(),
        (Some(b'.'), None) => text.len() > 1,
        // Rust also reads words such as `inf`.
        (Some(b'+' | b'-' | b'.' | b'e' | b'E'), None | Some(b'+' | b'-' | b'.' | b'e' | b'E')) => {
            str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok())
        }
        (Some(_), _) => false,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_number_is_what_rust_reads_except_for_words() {
        let signs = ["", "1", "+", "-", ".", "e", "E", "inf", "nan"];
        let texts = (0..5).fold(vec![String::new()], |texts, _| {
            texts.iter().flat_map(|text| signs.map(|sign| format!("{text}{sign}"))).collect()
        });
        for text in texts {
            let expected = text.contains('1') && text.parse::<f64>().is_ok();
            assert_eq!(super::is_number(text.as_bytes()), expected, "{text}");
        }
    }
}
