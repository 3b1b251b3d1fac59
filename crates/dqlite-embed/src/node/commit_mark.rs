//! The commit mark: a file with the last entry that the node knows to be committed.
//!
//! Raft stores no commit index, so a node that starts without a leader has only its snapshot. With the mark it replays
//! its log too. That costs syncs, so the file is kept only once a program has asked for `stale=forever`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlite::admin::{CommitMark, LocalReplica};
use dqlite_server::files;
use dqlite_server::messages::log;
use twox_hash::XxHash3_64;

/// The read limit, which exceeds the length of any valid mark.
const BYTES_MAX: u64 = 128;

/// Stores the marks of one run of a node.
pub struct MarkKeeper {
    path: PathBuf,
    replica: Arc<LocalReplica>,
    stored: Option<CommitMark>,
    has_failed: bool,
}

impl MarkKeeper {
    /// Replays the log up to the mark of the last run. A damaged mark counts as none.
    pub fn start(data: &Path, replica: Arc<LocalReplica>) -> Self {
        let text = File::open(path(data)).and_then(|file| io::read_to_string(file.take(BYTES_MAX)));
        let stored = text.ok().and_then(|text| decode(&text));
        if let Some(mark) = stored {
            replica.replay(mark);
        }
        Self { path: path(data), replica, stored, has_failed: false }
    }

    pub fn store(&mut self) {
        if !self.path.exists() {
            return;
        }
        let Some(mark) = self.replica.mark() else { return };
        if self.stored == Some(mark) {
            return;
        }
        match files::replace(&self.path, encode(mark).as_bytes(), 0o600) {
            Ok(()) => {
                self.stored = Some(mark);
                self.has_failed = false;
            }
            Err(_) if self.has_failed => {}
            Err(error) => {
                self.has_failed = true;
                log::warn(format_args!("stale=forever may read older data after a restart: {error:#}"))
            }
        }
    }
}

fn path(data: &Path) -> PathBuf {
    data.join(dqlite_os::access::folder::COMMIT_MARK)
}

/// Includes a checksum, because a wrong index would commit entries that the cluster may have dropped.
fn encode(CommitMark { cluster, index, term }: CommitMark) -> String {
    let fields = format!("{cluster} {index} {term}");
    format!("{fields} {}\n", XxHash3_64::oneshot(fields.as_bytes()))
}

fn decode(text: &str) -> Option<CommitMark> {
    let mut fields = text.split(' ').map_while(|field| field.parse().ok());
    let mark = CommitMark { cluster: fields.next()?, index: fields.next()?, term: fields.next()? };
    (encode(mark) == text).then_some(mark)
}

#[cfg(test)]
mod tests {
    use super::{CommitMark, decode, encode};

    #[test]
    fn a_mark_that_is_changed_or_cut_short_counts_as_none() {
        let mark = CommitMark { cluster: u64::MAX, index: 40, term: 2 };
        let text = encode(mark);
        assert_eq!((decode(&text), decode(&text.replace(" 40 ", " 41 "))), (Some(mark), None));
        assert!((0..text.len()).all(|end| decode(&text[..end]).is_none()));
    }
}
