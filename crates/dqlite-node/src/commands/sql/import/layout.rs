//! Which field of a row goes into which column. The first row decides, and all others must fit it.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};

use super::Options;
use super::column::{Column, Kind, excerpt, is_number};
use super::convert::Converter;
use super::csv::{Field, Row};
use super::notation::Evidence;
use super::stored::Converted;
use crate::commands::sql::literal::{self, sql};

pub struct Layout {
    /// The column for each field, or `None` for an unnamed field, which spreadsheets write for unused columns. An
    /// unnamed field may have values only if it is the first, where they are row labels.
    columns: Vec<Option<Column>>,
    first_line: u64,
    /// The column names, or empty if the file has no header.
    header: Vec<Vec<u8>>,
    /// The header has whitespace around a name, so whitespace around values is treated as padding too.
    is_padded: bool,
    quotes_all: bool,
}

/// Row labels for which the table has no column. They are left out only if they count the rows, since others are data.
#[derive(Default)]
pub struct DroppedLabels {
    /// The line of the first label, and the latest number.
    seen: Option<(u64, u64)>,
}

impl DroppedLabels {
    pub fn handle_label(&mut self, line: u64, label: &[u8]) -> anyhow::Result<()> {
        // pandas counts from 0, and R from 1.
        let (first_line, number) = match self.seen {
            Some((first_line, latest)) => (first_line, latest + 1),
            None => (line, u64::from(label != b"0")),
        };
        ensure!(
            label == number.to_string().as_bytes(),
            "line {line}: expected the row number {number} in the first field, which has no name, found {}: give the \
             field the name of a column, or write the file without row labels",
            excerpt(label)
        );
        self.seen = Some((first_line, number));
        Ok(())
    }

    pub fn warning(&self) -> Option<String> {
        let (line, _) = self.seen?;
        Some(format!(
            "line {line}: the first field has no name, and is left out as a row label; to import it, give it the name of a column"
        ))
    }
}

/// The column for row labels, which pandas and R write as a first field without a name.
pub fn label_column(header: &Row) -> String {
    let mut name = "row_label".to_owned();
    while header.fields().any(|field| field.text.trim_ascii().eq_ignore_ascii_case(name.as_bytes())) {
        name.push('_');
    }
    name
}

/// Whether the first field of the row has a value.
pub fn starts_with_value(row: &Row) -> bool {
    row.fields().next().is_some_and(|field| !field.text.trim_ascii().is_empty())
}

/// The statement that creates a table for this header, with a first column for `labels` if that is given.
pub fn create_table(header: &Row, labels: Option<&str>, table: &str) -> anyhow::Result<Vec<u8>> {
    let names: Vec<Vec<u8>> = labels.map(Vec::from).into_iter().chain(names(header)?).collect();
    let columns = names.iter().filter(|name| !name.is_empty()).map(|name| sql!(literal::name(name), " TEXT"));
    let columns = columns.collect::<Vec<_>>().join(&b", "[..]);
    Ok(sql!("CREATE TABLE ", literal::name(table.as_bytes()), "(", columns, ")"))
}

impl Layout {
    pub fn new(first: &Row, table: Vec<Column>, options: &Options) -> anyhow::Result<Self> {
        let find = |name: &[u8]| {
            table.iter().find(|it| it.name().trim_ascii().eq_ignore_ascii_case(name.trim_ascii()))
        };
        let has_name = first.fields().any(|field| find(field.text).is_some());
        let has_number = first.fields().any(|field| is_number(field.text));
        let is_padded = first.fields().any(|field| {
            !field.is_quoted
                && field.text.trim_ascii() != field.text
                && table.iter().all(|it| it.name() != field.text)
        });
        let (header, columns) = if options.no_header || !has_name && (options.skip > 0 || has_number) {
            ensure!(
                first.fields().len() == table.len(),
                "expected {} fields, as the table has columns, found {}",
                table.len(),
                first.fields().len()
            );
            (Vec::new(), table.into_iter().map(Some).collect())
        } else {
            let column = |name: &Vec<u8>| match find(name) {
                None if !name.is_empty() && has_name => {
                    bail!("the table has no column {}: add it, or import into a new table", excerpt(name))
                }
                None if !name.is_empty() => bail!(
                    "the table has no column {}: use --skip to leave out all lines of a title, or a header whose \
                     columns are in the table's order; use --no-header if these are values",
                    excerpt(name)
                ),
                found => Ok(found.cloned()),
            };
            let names = names(first)?;
            let mut columns = names.iter().map(column).collect::<anyhow::Result<Vec<_>>>()?;
            if let Some(unnamed @ None) = columns.first_mut() {
                *unnamed = find(label_column(first).as_bytes()).cloned();
            }
            (names, columns)
        };
        Ok(Self {
            columns,
            first_line: first.line,
            is_padded: !header.is_empty() && is_padded,
            quotes_all: first.fields().all(|field| field.is_quoted),
            header,
        })
    }

    pub fn has_header(&self) -> bool {
        !self.header.is_empty()
    }

    pub fn is_padded(&self) -> bool {
        self.is_padded
    }

    /// For each field, the kind of its column.
    pub fn kinds(&self) -> impl Iterator<Item = Option<Kind>> {
        self.columns.iter().map(|column| column.as_ref().map(|it| it.kind))
    }

    /// For each field, whether its column accepts no text.
    pub fn numeric_fields(&self) -> impl Iterator<Item = bool> {
        self.kinds().map(|kind| matches!(kind, Some(Kind::Integer | Kind::Number)))
    }

    pub fn has_one_field(&self) -> bool {
        self.columns.len() == 1
    }

    /// The beginning of a statement for rows of [`Self::values`].
    pub fn insert(&self, table: &str) -> Vec<u8> {
        let names: Vec<Vec<u8>> = self.columns.iter().flatten().map(|it| literal::name(it.name())).collect();
        sql!("INSERT INTO ", literal::name(table.as_bytes()), "(", names.join(&b','), ") VALUES")
    }

    /// Whether the row has a `""` that may stand for NULL, because the file has quotes around everything.
    pub fn is_ambiguous(&self, row: &Row) -> bool {
        let is_either = |(column, field): (&Option<Column>, Field<'_>)| {
            field.text.is_empty() && column.as_ref().is_some_and(Column::has_two_empty_values)
        };
        self.quotes_all
            && row.fields().all(|field| field.is_quoted)
            && self.columns.iter().zip(row.fields()).any(is_either)
    }

    /// Whether the row has an empty field for a column that cannot hold NULL.
    pub fn needs_empty_text(&self, row: &Row) -> bool {
        let is_required = |column: &Option<Column>| column.as_ref().is_some_and(|it| it.is_required);
        self.columns
            .iter()
            .zip(row.fields())
            .any(|(column, field)| field.text.is_empty() && is_required(column))
    }

    /// The row's label, if the table has no column for it.
    pub fn dropped_label<'a>(&self, row: &'a Row) -> Option<&'a [u8]> {
        let first = row.fields().next().filter(|_| matches!(self.columns.first(), Some(None)))?;
        Some(first.text.trim_ascii()).filter(|label| !label.is_empty())
    }

    /// The values to store for the row. `evidence` has an element for each field.
    pub fn values<'r>(
        &self,
        row: &'r Row,
        converter: &mut Converter<'_>,
        evidence: &mut [Evidence],
    ) -> anyhow::Result<Vec<Converted<'r>>> {
        let expected = self.columns.len();
        let found = row.fields().len();
        let first = self.first_line;
        ensure!(
            found == expected,
            "expected {expected} field(s), as in line {first}, found {found}: check the quotes, or see --skip and --separator"
        );
        let repeats = |(name, field): (&Vec<u8>, Field<'_>)| name == without_mark(field.text);
        ensure!(
            self.header.len() < 2 || !self.header.iter().zip(row.fields()).all(repeats),
            "expected values, found the header again: remove it"
        );
        let mut values = Vec::with_capacity(expected);
        for (number, ((column, mut field), evidence)) in
            (1..).zip(self.columns.iter().zip(row.fields()).zip(evidence))
        {
            if self.is_padded && !field.is_quoted {
                field.text = field.text.trim_ascii();
            }
            match column {
                Some(column) => values.push(converter.value(column, field, evidence)?),
                None => ensure!(
                    number == 1 || field.text.trim_ascii().is_empty(),
                    "field {number} has a value, but no name in line {first}: name it, or leave out a title with --skip"
                ),
            }
        }
        Ok(values)
    }
}

/// The names in a header, which must differ.
fn names(header: &Row) -> anyhow::Result<Vec<Vec<u8>>> {
    let names: Vec<Vec<u8>> = header.fields().map(|field| field.text.trim_ascii().to_vec()).collect();
    let mut seen = BTreeSet::new();
    for name in names.iter().filter(|name| !name.is_empty()) {
        ensure!(
            seen.insert(name.to_ascii_lowercase()),
            "two columns are named {}: rename one",
            excerpt(name)
        );
    }
    seen.first().context("expected the names of columns")?;
    Ok(names)
}

/// A field without blanks, and without the byte-order mark of a file that was appended to another.
fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii()
}
