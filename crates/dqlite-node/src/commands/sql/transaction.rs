//! The open transaction of a connection: its savepoints, and whether a rollback would lose anything.

#[derive(Debug, Default)]
pub struct Transaction {
    /// The open savepoints, the outermost first. `None` stands for BEGIN.
    levels: Vec<Option<String>>,
    /// The number of levels around the oldest write that is neither committed nor rolled back.
    oldest_write: Option<usize>,
}

impl Transaction {
    pub fn is_open(&self) -> bool {
        !self.levels.is_empty()
    }

    pub fn has_writes(&self) -> bool {
        self.oldest_write.is_some()
    }

    /// A statement that may have changed the database has succeeded.
    pub fn handle_write(&mut self) {
        if self.is_open() && self.oldest_write.is_none() {
            self.oldest_write = Some(self.levels.len());
        }
    }

    /// A statement with these first tokens has succeeded. Only those that control transactions have an effect.
    pub fn handle_control(&mut self, tokens: &[&str]) {
        let level = |name| self.levels.iter().rposition(|level| level.as_deref() == Some(name));
        match *tokens {
            ["BEGIN", ..] => *self = Self { levels: vec![None], oldest_write: None },
            ["SAVEPOINT", name] => self.levels.push(Some(name.to_owned())),
            ["RELEASE", .., name] => {
                let Some(kept) = level(name) else { return };
                self.levels.truncate(kept);
                self.oldest_write =
                    if kept == 0 { None } else { self.oldest_write.map(|depth| depth.min(kept)) };
            }
            ["ROLLBACK", .., name] if tokens.contains(&"TO") => {
                let Some(outside) = level(name) else { return };
                self.levels.truncate(outside + 1);
                self.oldest_write = self.oldest_write.filter(|depth| *depth <= outside);
            }
            ["COMMIT" | "END" | "ROLLBACK", ..] => *self = Self::default(),
            _ => {}
        }
    }
}
