//! A database file that SQLite writes and a decoder follows. Each commit is compared with SQLite's view.

use std::cell::Cell;
use std::sync::Arc;
use std::{fs, io};

use dqlite_changes::{Change, Decoder, FileImage, PageSource, Value};
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use tempfile::TempDir;

use crate::fuzz::differing_pages;
use crate::mirror::{Mirror, select_all};

pub struct Followed {
    pub database: Connection,
    /// The file as the decoder saw it last.
    pub image: Vec<u8>,
    /// Pages that the decoder read for the last commit.
    pub reads: usize,
    decoder: Decoder,
    mirror: Mirror,
    tables: Vec<String>,
    folder: TempDir,
}

impl Followed {
    /// The database has the collation `backwards` and the function `secret`, which the decoder lacks.
    pub fn new(pragmas: &str, tables: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let database = Connection::open(folder.path().join("db")).unwrap();
        database
            .execute_batch(&format!("{pragmas}; PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY"))
            .unwrap();
        database.create_collation("backwards", |a, b| a.bytes().rev().cmp(b.bytes().rev())).unwrap();
        database.create_scalar_function("secret", 1, FunctionFlags::SQLITE_DETERMINISTIC, |_| Ok(7)).unwrap();
        let tables: Vec<_> = tables.iter().map(|table| (*table).to_owned()).collect();
        let decoder = Decoder::new(&FileImage(&[]), &tables).unwrap();
        Self { database, image: Vec::new(), reads: 0, decoder, mirror: Mirror::default(), tables, folder }
    }

    /// Runs statements as one commit. Returns a line for each change.
    pub fn run(&mut self, sql: &str) -> Vec<String> {
        self.database.execute_batch(sql).unwrap();
        let mut lines = Vec::new();
        self.observe(sql, &[], &mut |change| lines.push(line(change)));
        lines
    }

    /// Decodes what has happened since the last call. `rewritten` pages count as written even if they are the same.
    pub fn observe(&mut self, context: &str, rewritten: &[u32], see: &mut dyn FnMut(Change<'_>)) {
        let image = fs::read(self.folder.path().join("db")).unwrap();
        self.observe_image(image, context, rewritten, see);
    }

    /// Takes over the database of another, as `load` does.
    pub fn replace_with(&mut self, other: Self) -> Vec<String> {
        self.database = other.database;
        self.folder = other.folder;
        self.run("")
    }

    fn observe_image(
        &mut self,
        image: Vec<u8>,
        context: &str,
        rewritten: &[u32],
        see: &mut dyn FnMut(Change<'_>),
    ) {
        let reads = Cell::new(0);
        let [before, after] = [&self.image, &image].map(|image| Counted(FileImage(image), &reads));
        let written = differing_pages(&self.image, &image).into_iter().chain(rewritten.iter().copied());
        let decoded = self.decoder.decode(&before, &after, written, &mut |change| {
            self.mirror.apply(change);
            see(change);
            Ok(())
        });
        decoded.unwrap_or_else(|error| panic!("{error}: {context}"));
        self.mirror.commit(&select_all(&self.database, &self.tables), context);
        self.image = image;
        self.reads = reads.get();
    }

    /// Starts a new decoder on the current state, with a new consumer or for the same one.
    pub fn restart(&mut self, with_content: bool) {
        let state = FileImage(&self.image);
        if with_content {
            self.mirror = Mirror::default();
            let mut apply = |change: Change<'_>| {
                self.mirror.apply(change);
                Ok(())
            };
            self.decoder = Decoder::with_content(&state, &self.tables, &mut apply).unwrap();
            self.mirror.commit(&select_all(&self.database, &self.tables), "the content at the start");
        } else {
            self.decoder = Decoder::new(&state, &self.tables).unwrap();
        }
    }
}

struct Counted<'a>(FileImage<'a>, &'a Cell<usize>);

impl PageSource for Counted<'_> {
    fn page_count(&self) -> u32 {
        self.0.page_count()
    }

    fn read(&self, number: u32) -> io::Result<Arc<[u8]>> {
        self.1.set(self.1.get() + 1);
        self.0.read(number)
    }
}

/// As in `t: (1, 'a') > (1, 'b')` and `table: - > t`. Long values show their length.
pub fn line(change: Change<'_>) -> String {
    let value = |value: &Value| match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) => format!("{real:?}"),
        Value::Text(bytes) | Value::Blob(bytes) if bytes.len() > 20 => format!("{} bytes", bytes.len()),
        Value::Text(text) => format!("'{}'", text.escape_ascii()),
        Value::Blob(blob) => format!("x{blob:x?}"),
    };
    let row = |row: &[Value]| format!("({})", row.iter().map(value).collect::<Vec<_>>().join(", "));
    let (subject, sides) = match change {
        Change::Row(change) => (change.table.name(), [change.old, change.new].map(|side| side.map(row))),
        Change::Schema(change) => (
            change.new.or(change.old).unwrap().kind(),
            [change.old, change.new].map(|side| side.map(|object| object.name().to_owned())),
        ),
    };
    format!("{subject}: {}", sides.map(|side| side.unwrap_or("-".to_owned())).join(" > "))
}
