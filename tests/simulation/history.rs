//! History: the answers that clients got, and the rows that must therefore be found.

use std::collections::{BTreeMap, BTreeSet};

use dqlite::base::Prng;

/// The known state of a row that a client wanted to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Not answered yet, or the answer left it open.
    Open,
    /// It was acknowledged, or a read returned it.
    There,
    /// Its request was refused, or it was not there after a restart.
    Never,
}

/// All rows that clients wanted to write.
#[derive(Default)]
pub struct History {
    fates: BTreeMap<i64, Fate>,
    /// Groups of rows that are written atomically, keyed by their first row.
    groups: Vec<Vec<i64>>,
    /// Rows that exist, in the order in which clients learned of them.
    there: Vec<i64>,
    /// States of the table that are known to have been committed, by their size. Rows are only ever added.
    states: BTreeMap<usize, BTreeSet<i64>>,
}

impl History {
    /// New rows of one transaction.
    pub fn issue(&mut self, count: usize) -> Vec<i64> {
        let first = i64::try_from(self.fates.len()).unwrap() + 1;
        let ids: Vec<i64> = (first..).take(count).collect();
        self.fates.extend(ids.iter().map(|&id| (id, Fate::Open)));
        ids
    }

    /// These rows belong to one transaction.
    pub fn bind(&mut self, ids: &[i64]) {
        self.groups.push(ids.to_vec());
    }

    /// The number of rows that are known to exist.
    pub fn mark(&self) -> usize {
        self.there.len()
    }

    pub fn acknowledge(&mut self, ids: &[i64]) -> Result<(), String> {
        for &id in ids {
            match self.fates.insert(id, Fate::There) {
                Some(Fate::Open) => self.there.push(id),
                Some(Fate::There) => {}
                other => return Err(format!("row {id} was acknowledged after it was {other:?}")),
            }
        }
        Ok(())
    }

    pub fn refuse(&mut self, ids: &[i64]) -> Result<(), String> {
        for &id in ids {
            if self.fates.insert(id, Fate::Never) == Some(Fate::There) {
                return Err(format!("row {id} was refused after somebody saw it"));
            }
        }
        Ok(())
    }

    /// One of the last rows that were issued, whose commit may be under way.
    pub fn recent(&self, prng: &mut Prng) -> Option<i64> {
        self.fates.keys().rev().nth(usize::try_from(prng.below(6)).unwrap()).copied()
    }

    /// An error or a count has told whether this row exists; the request began when `mark` was known.
    pub fn told(&mut self, id: i64, exists: bool, mark: usize) -> Result<(), String> {
        if exists {
            return self.acknowledge(&[id]);
        }
        if self.there.iter().take(mark).any(|known| *known == id) {
            return Err(format!("row {id} is missing for a write that came after its answer"));
        }
        Ok(())
    }

    /// The rows whose fate is not known.
    pub fn undecided(&self) -> Vec<i64> {
        self.fates.iter().filter(|(_, fate)| **fate == Fate::Open).map(|(id, _)| *id).collect()
    }

    /// A read found `count` rows; it began when `mark` was known.
    pub fn counted(&self, count: usize, mark: usize) -> Result<(), String> {
        let possible = self.fates.values().filter(|fate| **fate != Fate::Never).count();
        if (mark..=possible).contains(&count) {
            return Ok(());
        }
        Err(format!("{count} commits were found, where {mark} are known and {possible} possible"))
    }

    /// A read returned these rows; it began when `mark` was known.
    pub fn seen(&mut self, found: &BTreeSet<i64>, mark: usize) -> Result<(), String> {
        if let Some(lost) = self.there.iter().take(mark).find(|id| !found.contains(id)) {
            return Err(format!("row {lost} is missing from a read that came after its answer"));
        }
        self.check(found)?;
        self.committed(found.clone())?;
        let all: Vec<i64> = found.iter().copied().collect();
        self.acknowledge(&all)
    }

    /// A read returned this state, or a transaction made it of the state that it had read. In a serial history each
    /// state contains all earlier ones.
    pub fn committed(&mut self, state: BTreeSet<i64>) -> Result<(), String> {
        let before = self.states.range(..=state.len()).next_back().map(|(_, before)| (before, &state));
        let after = self.states.range(state.len()..).next().map(|(_, after)| (&state, after));
        for (earlier, later) in before.into_iter().chain(after) {
            if let Some(id) = earlier.difference(later).next() {
                return Err(format!(
                    "not serialisable: {id} is among {} rows, not among {}",
                    earlier.len(),
                    later.len()
                ));
            }
        }
        self.states.insert(state.len(), state);
        Ok(())
    }

    fn check(&self, found: &BTreeSet<i64>) -> Result<(), String> {
        for id in found {
            match self.fates.get(id) {
                Some(Fate::Open | Fate::There) => {}
                other => return Err(format!("row {id} is there, though its fate is {other:?}")),
            }
        }
        for group in &self.groups {
            let there = group.iter().filter(|id| found.contains(id)).count();
            if there != 0 && there != group.len() {
                return Err(format!("of the rows {group:?} of one transaction {there} are there"));
            }
        }
        Ok(())
    }

    /// All rows after a restart: a row that is missing now will never exist.
    pub fn restarted(&mut self, found: &BTreeSet<i64>) -> Result<(), String> {
        self.seen(found, self.there.len())?;
        for (id, fate) in &mut self.fates {
            if !found.contains(id) {
                *fate = Fate::Never;
            }
        }
        Ok(())
    }
}
