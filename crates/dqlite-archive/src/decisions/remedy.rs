//! The commands with which an operator resolves a dispute. Each choice is preceded by the commands that export the
//! commits which it abandons.

use dqlite_formats::protocol::health::shell_word;

use super::dispute::Dispute;

/// A timeline to export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Export {
    pub timeline: u64,
    pub is_encrypted: bool,
}

/// A dispute as one cluster sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub dispute: Dispute,
    /// The timeline of this cluster.
    pub timeline: u64,
    /// The timelines that restores leave out once this cluster owns the location.
    pub given_up: Vec<Export>,
    /// If this cluster began empty: what a restore of the earlier data leaves out.
    pub given_up_by_restore: Vec<Export>,
}

/// The arguments with which the suggested commands open an archive.
#[derive(Clone, Copy)]
pub struct Commands<'a> {
    pub location: &'a str,
    /// The file with the secret key, if that is known.
    pub identity: Option<&'a str>,
}

/// Other clusters must stop first: restores ignore what they archive after a `confirm`, even a first record.
const STOP_OTHERS: &str = "stop any other cluster that uses this archive";

impl Commands<'_> {
    pub fn export(self, export: Export) -> String {
        let identity = match self.identity {
            _ if !export.is_encrypted => String::new(),
            Some(file) => format!(" --identity {}", shell_word(file)),
            None => " --identity KEY_FILE".to_owned(),
        };
        let location = shell_word(self.location);
        format!(
            "dqlite-node export --from {location}{identity} --timeline {:016x} DATABASE FILE",
            export.timeline
        )
    }

    /// Instructions for making restores use this timeline, which the text calls `name`. They end with a command.
    pub fn choice(self, timeline: u64, name: &str, given_up: &[Export]) -> String {
        let confirm = self.confirm(timeline, name, given_up);
        if given_up.is_empty() {
            return format!("{STOP_OTHERS}; {confirm}");
        }
        format!("{STOP_OTHERS}; {}; {confirm}", self.exports(name, given_up))
    }

    fn exports(self, name: &str, all: &[Export]) -> String {
        let commands: Vec<_> = all.iter().map(|it| self.export(*it)).collect();
        format!("to save the commits that {name} lacks, run {} for each database", commands.join(" and "))
    }

    fn confirm(self, timeline: u64, name: &str, given_up: &[Export]) -> String {
        let location = shell_word(self.location);
        let identity = match self.identity {
            Some(file) if given_up.iter().any(|it| it.is_encrypted) => {
                format!(" --identity {}", shell_word(file))
            }
            _ => String::new(),
        };
        format!(
            "to have restores take {name}, run dqlite-node confirm --timeline {timeline:016x} {location}{identity}"
        )
    }
}

const THIS: &str = "this cluster";
const RESTORE_AGAIN: &str = "move the nodes' directories away and restore again before this cluster writes";

impl Conflict {
    /// The advice for the operator. It ends with a command, unless the cluster is outdated.
    pub fn remedy(&self, commands: Commands<'_>) -> String {
        let alternative = match self.dispute {
            Dispute::Outdated(_) => {
                return format!("{RESTORE_AGAIN}; or, {}", commands.exports(THIS, &self.given_up));
            }
            Dispute::BeganEmpty(owner) => {
                let option = owner.map_or("its --timeline".to_owned(), |it| format!("--timeline {it:016x}"));
                // Scripts assume that the first timeline in this text is the one to restore.
                format!(
                    "to get that data back, stop this cluster, move the nodes' directories away and restore with {option}, \
                     and {}; else, ",
                    commands.exports("the restored cluster", &self.given_up_by_restore)
                )
            }
            Dispute::ClaimMissing => "mount the archive's volume if that is missing; else, ".to_owned(),
            // After a rollback of the directory, the other timeline has the newer data.
            Dispute::Diverged => {
                let option = match self.given_up.as_slice() {
                    [only] => format!("--timeline {:016x}", only.timeline),
                    _ => "their --timeline".to_owned(),
                };
                format!(
                    "to get those commits back, as after a rollback, stop this cluster, move the nodes' directories away \
                     to keep its own writes, and restore with {option}; else, "
                )
            }
            Dispute::ClaimedBy(_) | Dispute::Ambiguous(_) => String::new(),
        };
        format!("{alternative}{}", commands.choice(self.timeline, THIS, &self.given_up))
    }

    /// Shorter advice, for when the export commands do not fit.
    pub fn short_remedy(&self, commands: Commands<'_>) -> String {
        match self.dispute {
            // A start that has to wait prints the exports.
            Dispute::Outdated(_) => format!("{RESTORE_AGAIN}; or see that node's log"),
            _ => format!(
                "that node's log has all choices; to keep {THIS}, {STOP_OTHERS}, and run the exports that the next command \
                 prints; {}",
                commands.confirm(self.timeline, THIS, &self.given_up)
            ),
        }
    }
}
