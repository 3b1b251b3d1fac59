//! A restore's second look: the cluster that it replaces may archive its last commits during the download.

use std::sync::Arc;

use anyhow::anyhow;

use super::replay::Plan;
use super::{Archive, Replay, Target};
use crate::ownership::{self, Scope};

impl Archive {
    /// Takes a finished replay of the newest state. Returns one that brings its files up to date, unless they are.
    pub fn catch_up(&self, done: &Replay) -> anyhow::Result<Option<Replay>> {
        let Plan { log, keys, last_record, database, .. } = done.plan();
        let known = self.ownership();
        let mut owner = log.timeline;
        // A claimant that was passed over may have got its first record.
        if self.is_plain(Target::Newest)
            && (!known.passed_over().is_empty() || ownership::has_changed(&log.store, known, owner)?)
        {
            let found = ownership::survey_of(&log.store, Scope::Recent(None))?.owner();
            let refusal = |ambiguity| anyhow!("{ambiguity}: choose with dqlite-node restore --timeline");
            owner = found.map_err(refusal)?.unwrap_or(owner);
        }
        if owner == log.timeline && !log.has_record(last_record + 1)? {
            return Ok(None);
        }
        let newer = Self::open(Arc::clone(&log.store), keys.clone(), Some(owner))?;
        newer.replay(Target::Newest, database.as_deref())?.after(done).map(Some)
    }
}
