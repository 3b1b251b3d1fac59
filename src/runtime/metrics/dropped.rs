//! The copies of earlier logs that the data directory has. Each is a problem until an operator deletes it.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use crate::base::health::{Health, Problem, ProblemKind};
use crate::base::lock;
use crate::disk::RealDisk;
use crate::runtime::logging;
use crate::storage::dropped;

/// The known copies of earlier logs, which the health report lists as problems.
#[derive(Debug, Default)]
pub struct DroppedLogs {
    directory: OnceLock<PathBuf>,
    names: Mutex<Vec<String>>,
}

impl DroppedLogs {
    /// Finds and reports the copies left by earlier runs. Call it at startup.
    pub fn load(&self, disk: &mut RealDisk, directory: &Path) {
        self.directory
            .get_or_init(|| std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned()));
        if let Err(error) = dropped::discard_partial(disk) {
            log::warn!("an unfinished copy of the log was not deleted: {error}");
        }
        for name in dropped::list(disk).unwrap_or_default() {
            self.handle_kept(name, "it has kept them since an earlier run");
        }
    }

    /// Reports a copy, even if logging is off.
    pub fn handle_kept(&self, name: String, reason: &str) {
        let text = format!("this node {}. The cause: {reason}", self.problem(&name));
        log::warn!("{text}");
        logging::alert(&text);
        let mut names = lock(&self.names);
        if !names.contains(&name) {
            names.push(name);
        }
    }

    /// Forgets the copies that are gone. It reads the disk only if there are any.
    pub fn refresh(&self, disk: &mut RealDisk) {
        let known = lock(&self.names).clone();
        if !known.is_empty()
            && let Ok(found) = dropped::list(disk)
        {
            lock(&self.names).retain(|name| found.contains(name) || !known.contains(name));
        }
    }

    pub(super) fn add_to(&self, health: &mut Health) {
        health.own.extend(lock(&self.names).iter().map(|name| self.problem(name)));
    }

    /// The problem of a node that has made no copy, since it does not follow the leader.
    pub(super) fn problem_of_own_log(&self) -> Option<Problem> {
        let export = dropped::export_advice(self.directory.get()?);
        Some(ProblemKind::DroppedWrites.with(format_args!("before you replace it, stop it and {export}")))
    }

    fn problem(&self, name: &str) -> Problem {
        let path = self.directory.get().map_or_else(|| name.into(), |directory| directory.join(name));
        ProblemKind::DroppedWrites.with(dropped::remedy(&path))
    }
}
