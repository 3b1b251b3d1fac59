//! A CSV file in any encoding. Its fields are the same when they are quoted and read again.
#![no_main]

#[path = "../../crates/dqlite-node/src/commands/sql/import/csv.rs"]
#[allow(unused)]
mod csv;
#[path = "../../crates/dqlite-node/src/commands/sql/literal.rs"]
#[allow(unused)]
mod literal;
#[path = "../../crates/dqlite-node/src/commands/sql/source.rs"]
#[allow(unused)]
mod source;

/// Where `csv` looks for them.
mod commands {
    pub mod sql {
        pub(crate) use crate::source;
    }
}

fn rows(file: Vec<u8>) -> anyhow::Result<Vec<Vec<Vec<u8>>>> {
    let source = source::Source::new(Box::new(std::io::Cursor::new(file)), None)?;
    let mut reader = csv::Reader::new(source, None);
    let mut rows = Vec::new();
    while let Some(row) = reader.next_row()? {
        rows.push(row.fields().map(|field| literal::quoted(field.text, b'"')).collect());
    }
    Ok(rows)
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Ok(found) = rows(data.to_vec()) {
        let lines: Vec<_> = found.iter().map(|row| row.join(&b',')).collect();
        assert_eq!(rows(lines.join(&b'\n')).ok(), Some(found));
    }
});
