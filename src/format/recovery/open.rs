//! Open segments: the end of the log. Their entries come right after those of the segment before.

use super::{Planner, RecoveryStep, SegmentFile};
use crate::base::Index;
use crate::format::{Class, FormatError, names};

impl Planner<'_> {
    /// Takes the good entries of the open segments; each segment is closed or deleted.
    pub(super) fn open(&mut self) -> Result<(), FormatError> {
        for file in &self.log.open {
            if file.unused() {
                self.unlink(&file.name);
            } else if self.plan.loss.is_some() || !self.place(file) {
                self.quarantine_open(file);
            } else if let Some(why) = self.cut_off.clone() {
                if self.is_damaged(file) {
                    self.lose(why.text, false);
                    self.quarantine_open(file);
                    continue;
                }
                if !self.settings.auto_recovery {
                    let text =
                        format!("{}; {} follows and has no known position in the log", why.text, file.name);
                    return Err(FormatError::new(why.class, text));
                }
                self.put_aside(&file.name, &format!("no known position in the log: {}", why.text));
            } else {
                self.take_open(file)?;
            }
        }
        Ok(())
    }

    fn quarantine_open(&mut self, file: &SegmentFile) {
        let first = self.plan.loss.as_ref().map_or(self.next(), |loss| loss.last.next());
        self.quarantine_open_at(file, first);
    }

    fn quarantine_open_at(&mut self, file: &SegmentFile, first: Index) {
        self.note_lost_in_open(file, first);
        self.put_aside(&file.name, "it follows entries that are lost");
    }

    fn take_open(&mut self, file: &SegmentFile) -> Result<(), FormatError> {
        let defect =
            file.end.clone().err().map(|error| error.within(&format!("load open segment {}: ", file.name)));
        let first = self.next();
        let is_damaged = self.is_damaged(file) || !file.tail_zero && self.is_followed_by_unmarked(file);
        if !file.format_good {
            let defect = defect.unwrap_or_else(|| FormatError::new(Class::Corrupt, String::new()));
            if is_damaged {
                self.lose(defect.text, false);
                self.quarantine_open_at(file, first);
                return Ok(());
            }
            if defect.class != Class::Corrupt || !self.settings.auto_recovery {
                return Err(defect);
            }
            self.put_aside(&file.name, &defect.text);
            self.cut_off = Some(defect);
            return Ok(());
        }
        if file.malformed()
            && let Some(defect) = defect
        {
            // Valid bytes, written by a newer program: they must not be deleted.
            return Err(defect);
        }
        let why = defect.as_ref().map_or("", |defect| &defect.text).to_owned();
        if file.entries.is_empty() {
            self.put_aside(&file.name, &why);
        } else {
            self.close(file, &why, is_damaged)?;
        }
        if is_damaged {
            self.lose(why, false);
            self.note_lost_in_open(file, first);
        } else if !file.tail_zero {
            let defect = defect.unwrap_or_else(|| FormatError::new(Class::Corrupt, why.clone()));
            self.plan.notes.push(format!("the log ends within {}: {}", file.name, file.defect()));
            self.cut_off = Some(defect);
        }
        Ok(())
    }

    /// Whether the C library has written entries to a later open segment. Marked ones are judged by [`Self::place`].
    fn is_followed_by_unmarked(&self, file: &SegmentFile) -> bool {
        let mut later = self.log.open.iter().skip_while(|other| other.name != file.name).skip(1);
        later.any(|other| other.batches.first().is_some_and(|batch| batch.mark.is_none()))
    }

    fn close(&mut self, file: &SegmentFile, why: &str, is_damaged: bool) -> Result<(), FormatError> {
        let first = self.next();
        let last = Index(self.plan.last_index().0.saturating_add(file.entries.len() as u64));
        let to = names::closed_name(first, last);
        if self.log.closed.iter().any(|segment| segment.file.name == to) {
            let text =
                format!("load open segment {}: it would become {to}, which is there already", file.name);
            return Err(FormatError::new(Class::Corrupt, text));
        }
        if !file.tail_zero {
            let is_last =
                self.log.open.iter().rfind(|other| !other.unused()).is_some_and(|it| it.name == file.name);
            // Intact batches that the C library wrote after the defect may have been acknowledged.
            let is_torn =
                is_last && !is_damaged && !file.behind.iter().any(|it| it.good && it.mark.is_none());
            self.copy_aside(file, why, is_torn);
        }
        self.plan.steps.push(RecoveryStep::Cut { name: file.name.clone(), len: file.used, to });
        self.take(file, file.entries.len());
        if file.first(first).is_some() {
            self.certain = last;
        }
        Ok(())
    }
}
