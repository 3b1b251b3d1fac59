//! Carries out the steps of the owner of disk space, and passes on their reports.

use crate::base::{FileUsage, Time};
use crate::node::core::Core;
use crate::node::disk_space::{Situation, SpaceStep};
use crate::node::effect::Effect;

impl Core {
    /// The log writer has freed what it was asked to, and measured.
    pub fn handle_file_usage(&mut self, files: FileUsage, now: Time) {
        let (index, term) = self.applied;
        let may_snapshot = self.may_begin_snapshot() && self.schedule.is_useful(index, term, true);
        let has_news = index > self.schedule.covered();
        let (data, is_resting) = (self.databases.size(), self.schedule.is_resting(now));
        self.space.handle_files(files, Situation { data, may_snapshot, has_news, is_resting });
        // At once: a snapshot may begin now, but perhaps not after the next entry.
        self.follow_disk_space();
        self.resume_replay(now);
        self.run_until_idle(now);
    }

    pub(in crate::node) fn follow_disk_space(&mut self) {
        while let Some(step) = self.space.poll_step() {
            match step {
                SpaceStep::Files(request) => self.effects.push_back(Effect::FreeSpace(request)),
                SpaceStep::Pages => self.databases.page_store().iter().for_each(|it| it.request_release()),
                SpaceStep::Snapshot(form) => {
                    log::info!(
                        "disk space is short: writing a snapshot at {}, to compact the log",
                        self.applied_index()
                    );
                    self.start_snapshot(form);
                }
            }
        }
        self.databases.hold_writers(self.space.holds_writers());
    }
}
