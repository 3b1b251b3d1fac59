//! Quarantine: the databases that are damaged or differ, what they may still do, and when a repair is tried.
//!
//! | Finding | Refused | After a restart |
//! |---|---|---|
//! | a slot of the page file does not match its checksum | writes; each read of the slot fails by itself | reads still fail |
//! | a page in memory does not match its checksum | all use | the page is loaded again |
//! | the database differs from a majority | all use, and peers get no snapshot or earlier entry | still quarantined |
//!
//! Only a checksum justifies a repair. A majority proves nothing, since one fault can reach it through a snapshot. Loading or
//! deleting the database is never refused, and ends its quarantine.
//!
//! The node keeps voting, and storing and applying entries: these have whole pages, so damage does not spread
//! through them.

mod succession;

use std::collections::BTreeMap;
use std::time::Duration;

use super::effect::{Effect, Outbox, RepairOrder};
use crate::base::{Entry, EntryKind, Index, Role, Time};
use crate::codec::client::verify::Outvoted;
use crate::codec::command::{Step, shared_frames};
use crate::consensus::{self, Consensus};
use crate::engine::Databases;
use crate::pages::{DamagedPage, FailedRead, Page, PageDamage, View, page1, pending_page};
use succession::Succession;

/// The pause after a repair that has left damage. It doubles, since each attempt may read all files.
const RETRY: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// An event that affects the quarantine, from a read, a verification, a repair or the log.
#[derive(Debug)]
pub enum DamageEvent {
    /// A page of this database does not match its checksum.
    Found(Vec<u8>, PageDamage),
    /// The replica differs from the majority, or with `None` agrees with it.
    Compared(Option<Outvoted>),
    /// The right images for pages of this database.
    Images(Vec<u8>, Vec<(DamagedPage, Page)>),
    /// All pages of this database match their checksums again.
    Repaired(Vec<u8>),
    /// This entry has replaced or deleted the database.
    Replaced(Vec<u8>, Index),
    RepairEnded,
}

/// The quarantined databases, and the state of their repair.
#[derive(Debug, Default)]
pub(super) struct Quarantine {
    damaged: BTreeMap<Vec<u8>, PageDamage>,
    outvoted: Option<Outvoted>,
    is_repairing: bool,
    /// When the next repair begins. During one it is set only by a new finding, which that repair may have missed.
    repair_at: Option<Time>,
    pause: Duration,
    succession: Option<Succession>,
}

impl Quarantine {
    pub fn is_active(&self) -> bool {
        !self.damaged.is_empty() || self.outvoted.is_some()
    }

    /// Names what is quarantined, if anything is.
    pub fn describe(&self) -> Option<String> {
        let names = self.damaged.keys().chain(self.outvoted.as_ref().map(|it| &it.database));
        self.is_active().then(|| names.map(|name| subject(name)).collect::<Vec<_>>().join(", "))
    }

    pub fn is_outvoted_and_alone(&self, consensus: &Consensus) -> bool {
        let replicas = consensus.configuration().servers.iter().filter(|it| it.role != Role::Spare);
        self.outvoted.is_some() && replicas.count() <= 1
    }

    pub fn is_repairing(&self) -> bool {
        self.is_repairing
    }

    /// Turns a failed read into a finding. Returns `None` if the page has been replaced since, or if the
    /// database already awaits a repair: the repair reads the page too, and must not trigger itself again.
    pub fn finding(&self, read: FailedRead, databases: &Databases) -> Option<DamageEvent> {
        let version = databases.get(databases.find(&read.database)?)?.database.pin(View::Committed);
        (version.address(read.no) == Some(read.address) && !self.damaged.contains_key(&read.database))
            .then_some(DamageEvent::Found(read.database, PageDamage::File(read.error)))
    }

    /// The event for an applied entry that has all pages of its database, as a load and a deletion do.
    pub fn replacement(&self, entry: &Entry) -> Option<DamageEvent> {
        if !self.is_active() || entry.kind != EntryKind::Command {
            return None;
        }
        let frames = shared_frames(&entry.payload)?;
        let in_parts = match frames.step {
            Step::Whole => 0,
            Step::Commit { count, .. } => count as usize,
            Step::Unfinished | Step::Part { .. } => return None,
        };
        let (_, first) = frames.pages.first().filter(|(no, _)| no.0 == 1)?;
        let count = page1::page_count(first).max(1);
        let lock_page = pending_page(u32::try_from(first.len()).ok()?).0;
        let numbers = (1..=count).filter(|no| *no != lock_page);
        let is_whole = frames.pages.iter().map(|(no, _)| no.0).eq(numbers.clone().take(frames.pages.len()))
            && numbers.count() == frames.pages.len() + in_parts;
        is_whole.then(|| DamageEvent::Replaced(frames.filename.to_vec(), entry.index))
    }

    /// The databases with pages that do not match their checksums.
    pub fn damaged(&self) -> Vec<Vec<u8>> {
        self.damaged.keys().cloned().collect()
    }

    /// Whether a read of one of the selected databases could return wrong data.
    pub fn hides(&self, is_selected: impl Fn(&[u8]) -> bool) -> bool {
        self.outvoted.as_ref().is_some_and(|it| it.database.is_empty() || is_selected(&it.database))
            || self.damaged.iter().any(|(name, damage)| *damage == PageDamage::Memory && is_selected(name))
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        if self.is_repairing { None } else { self.repair_at }
    }

    /// Call [`Self::enforce`] and [`Self::advance`] afterwards.
    pub fn handle_event(
        &mut self,
        event: DamageEvent,
        databases: &Databases,
        outbox: &mut Outbox,
        now: Time,
    ) {
        match event {
            DamageEvent::Found(name, damage) => {
                log::error!("{} is quarantined: a page does not match its checksum", subject(&name));
                if self.damaged.get(&name) != Some(&PageDamage::Memory) {
                    self.damaged.insert(name, damage);
                }
                self.repair_at = Some(now);
                self.pause = Duration::ZERO;
            }
            DamageEvent::Compared(Some(outvoted)) => {
                log::error!("{} is quarantined: it differs from the majority", subject(&outvoted.database));
                outbox.push(Effect::StoreOutvoted(Some(outvoted.clone())));
                self.outvoted = Some(outvoted);
            }
            DamageEvent::Compared(None) => self.end_outvoted(outbox),
            DamageEvent::Images(name, images)
                if self.repair_at.is_none() && self.damaged.contains_key(&name) =>
            {
                if let Some(state) = databases.find(&name).and_then(|db| databases.get(db)) {
                    // The repair checks the result, and tries again.
                    let _ = state.database.repair(images);
                }
            }
            DamageEvent::Repaired(name) if self.repair_at.is_none() => self.end_damage(&name),
            DamageEvent::Replaced(name, index) => {
                self.end_damage(&name);
                // Only a later entry counts, since a restart replays the entries from before the comparison.
                if !name.is_empty()
                    && self.outvoted.as_ref().is_some_and(|it| it.database == name && it.index < index.0)
                {
                    self.end_outvoted(outbox);
                }
            }
            DamageEvent::RepairEnded => {
                self.is_repairing = false;
                if self.repair_at.is_none() {
                    self.pause = (2 * self.pause).clamp(RETRY, RETRY_MAX);
                    self.repair_at = Some(now.after(self.pause));
                }
            }
            DamageEvent::Images(..) | DamageEvent::Repaired(_) => {}
        }
    }

    fn end_damage(&mut self, name: &[u8]) {
        if self.damaged.remove(name).is_some() {
            log::warn!("{} is intact again", subject(name));
        }
    }

    fn end_outvoted(&mut self, outbox: &mut Outbox) {
        if let Some(outvoted) = self.outvoted.take() {
            log::warn!("{} is intact again", subject(&outvoted.database));
            outbox.push(Effect::StoreOutvoted(None));
        }
    }

    /// Brings databases and consensus in line with the last event.
    pub fn enforce(&mut self, databases: &Databases, consensus: &mut Consensus, now: Time) {
        if self.damaged.is_empty() {
            self.repair_at = None;
        }
        if !self.is_active() {
            consensus.set_declines_leadership(false);
            if self.succession.take().is_none() {
                return;
            }
        } else if self.succession.is_none() {
            self.succession = Some(Succession::new(now));
        }
        for (_, state) in databases.iter() {
            let name = state.database.name();
            state.database.set_damaged(self.damaged.contains_key(name) || self.hides(|it| it == name));
        }
        // If the stored record was damaged, its index is unknown: use the end of the log.
        if let Some(outvoted) = self.outvoted.as_mut().filter(|it| it.index == 0) {
            outvoted.index = consensus.last_index().0;
        }
        consensus.evict_entries();
        consensus.withhold(self.outvoted.as_ref().map(|it| Index(it.index)));
    }

    /// Hands leadership over, and begins a repair that is due.
    pub fn advance(
        &mut self,
        consensus: &mut Consensus,
        config: &consensus::Config,
        outbox: &mut Outbox,
        now: Time,
    ) {
        let Some(succession) = &mut self.succession else { return };
        succession.advance(consensus, config.election_timeout, now);
        if self.poll_timeout().is_some_and(|at| at <= now) {
            self.repair_at = None;
            self.is_repairing = true;
            let peers = consensus
                .configuration()
                .servers
                .iter()
                .filter(|it| it.role != Role::Spare && it.id != config.id);
            outbox.push(Effect::Repair(Box::new(RepairOrder {
                damaged: self.damaged(),
                peers: peers.map(|it| consensus.address_of(it).to_owned()).collect(),
                is_retry: !self.pause.is_zero(),
            })));
        }
    }
}

fn subject(database: &[u8]) -> String {
    if database.is_empty() {
        "this node's data".to_owned()
    } else {
        format!("database '{}'", database.escape_ascii())
    }
}
