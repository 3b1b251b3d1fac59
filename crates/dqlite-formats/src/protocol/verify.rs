//! The request VERIFY. A client uses it to make each node check its data, compares the results, and stores the
//! verdict on the nodes.
//!
//! Every request is answered at once. A task runs in the background until it ends, the connection starts another
//! one, or the connection closes.

use crate::protocol::frame::{begin, finish};
use crate::protocol::request::{DATABASE_NAME_BYTES_MAX, VERIFY};
use crate::protocol::{DecodeError, Reader, Writer};

/// The bit of the welcome's second word that offers the request.
pub const OFFERED: u64 = 16;

/// In place of the digest of a database that cannot be read.
pub const UNREADABLE: u64 = 0;

/// Limit for the findings of one check that a node keeps.
pub const FINDINGS_MAX: usize = 8;

/// Limit for the text of one finding.
pub const FINDING_BYTES_MAX: usize = 600;

/// Limit for the pages of one [`VerifyRequest::Fetch`].
pub const FETCHED_PAGES_MAX: usize = 64;

/// A replica differs from the majority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outvoted {
    /// The log index at which the replicas were compared.
    pub index: u64,
    /// The database that differs; empty if several do.
    pub database: Vec<u8>,
}

impl Outvoted {
    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let index = r.u64("index")?;
        r.u64("unused")?;
        let database = r.text("database")?;
        let max = DATABASE_NAME_BYTES_MAX as u64;
        let found = database.len() as u64;
        if found > max {
            return Err(DecodeError::Range { field: "database", max, found });
        }
        Ok(Self { index, database: database.to_vec() })
    }
}

/// A part of a verification. Only the same check clears a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A node's files and pages, against their checksums.
    Storage,
    /// A node's databases, against those of the others.
    Replicas,
    /// An archive's databases, against those of the nodes.
    Archive,
}

impl Check {
    /// In the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Storage, Self::Replicas, Self::Archive];

    pub fn name(self) -> &'static str {
        match self {
            Self::Storage => "storage",
            Self::Replicas => "replicas",
            Self::Archive => "archive",
        }
    }

    /// The item of a report that has its findings, one on each line. It is missing if there are none.
    pub fn report_item(self) -> &'static str {
        match self {
            Self::Storage => "verify_storage",
            Self::Replicas => "verify_replicas",
            Self::Archive => "verify_archive",
        }
    }
}

/// The body of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerifyRequest {
    /// Asks for the state of the connection's task.
    Poll,
    /// Reads all files and pages back, and replaces damaged snapshots.
    Scrub,
    /// Computes the digests of all databases as they are after this entry, which may be a future one.
    Digest { index: u64 },
    /// Replaces the stored findings of a check.
    Record { check: Check, findings: Vec<String>, outvoted: Option<Outvoted> },
    /// Asks for pages by number and checksum, for a repair.
    Fetch { database: Vec<u8>, pages: Vec<(u32, u32)> },
    /// Checks the structure of the node's copy of a database.
    CheckStructure { database: Vec<u8> },
}

impl VerifyRequest {
    /// The request that stores as much of these findings as a node keeps.
    pub fn record(check: Check, findings: impl Iterator<Item = String>, outvoted: Option<Outvoted>) -> Self {
        Self::Record {
            check,
            findings: findings.take(FINDINGS_MAX).map(|it| one_line(&it)).collect(),
            outvoted,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        match self {
            Self::Poll => w.u64(0),
            Self::Scrub => w.u64(1),
            Self::Digest { index } => w.u64(2).u64(*index),
            Self::Record { check, findings, outvoted } => {
                let w = write_texts(w.u64(3).u64(*check as u64), findings);
                // Any other number than 0 would make release 6 overwrite a page with that of the majority.
                outvoted.iter().fold(w, |w, it| w.u64(it.index).u64(0).text(&it.database))
            }
            Self::Fetch { database, pages } => {
                let w = w.u64(4).text(database).u64(pages.len() as u64);
                pages.iter().fold(w, |w, (number, checksum)| w.u32(*number).u32(*checksum))
            }
            Self::CheckStructure { database } => w.u64(5).text(database),
        };
        w.into_bytes()
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(body);
        Ok(match r.u64("task")? {
            0 => Self::Poll,
            1 => Self::Scrub,
            2 => Self::Digest { index: r.u64("index")? },
            3 => {
                let found = r.u64("check")?;
                let check = Check::ALL.into_iter().find(|check| *check as u64 == found);
                let check = check.ok_or(DecodeError::Range { field: "check", max: 2, found })?;
                let count = r.count("findings", FINDINGS_MAX as u64, 8)?;
                let findings = (0..count).map(|_| read_stored_finding(&mut r)).collect::<Result<_, _>>()?;
                let outvoted = if r.is_empty() { None } else { Some(Outvoted::decode(&mut r)?) };
                Self::Record { check, findings, outvoted }
            }
            4 => {
                let database = r.text("database")?.to_vec();
                let count = r.count("pages", FETCHED_PAGES_MAX as u64, 8)?;
                let pages = (0..count).map(|_| Ok((r.u32("page")?, r.u32("checksum")?)));
                Self::Fetch { database, pages: pages.collect::<Result<_, DecodeError>>()? }
            }
            5 => Self::CheckStructure { database: r.text("database")?.to_vec() },
            found => return Err(DecodeError::Range { field: "task", max: 5, found }),
        })
    }
}

/// A problem that a check has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Empty if it concerns no single database.
    pub database: Vec<u8>,
    pub text: String,
    /// The operator's next step.
    pub action: String,
}

/// The databases after one log entry. Those that are new or deleted are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    pub term: u64,
    /// No entry after this index has changed a database.
    pub changed: u64,
    pub databases: Vec<(Vec<u8>, u64)>,
}

/// The state of a connection's task. A result is sent once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskState {
    /// There is no task, or it has ended without a result.
    Idle,
    /// The entry is not applied yet.
    Waiting,
    /// The task has read `done` of about `total` bytes.
    Running {
        done: u64,
        total: u64,
    },
    /// The node is past the entry.
    Missed,
    Failed(String),
    Scrubbed {
        findings: Vec<Finding>,
        unchecked: Vec<String>,
    },
    Digested(Digests),
    /// The number and image of each requested page whose checksum matches on this node.
    Fetched(Vec<(u32, Vec<u8>)>),
    /// The check has ended, with the first damage if it found any.
    StructureChecked(Option<String>),
}

/// The answer to every request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyResponse {
    /// The node's last applied entry.
    pub applied: u64,
    pub task: TaskState,
}

impl VerifyResponse {
    /// Encodes the whole message.
    pub fn encode(&self) -> Vec<u8> {
        let mut w = begin();
        w.u64(self.applied);
        match &self.task {
            TaskState::Idle => w.u64(0),
            TaskState::Waiting => w.u64(1),
            TaskState::Running { done, total } => w.u64(2).u64(*done).u64(*total),
            TaskState::Missed => w.u64(3),
            TaskState::Failed(text) => w.u64(4).text(text.as_bytes()),
            TaskState::Scrubbed { findings, unchecked } => {
                w.u64(5).u64(findings.len() as u64);
                for Finding { database, text, action } in findings {
                    w.text(database).text(one_line(text).as_bytes()).text(action.as_bytes());
                }
                write_texts(&mut w, unchecked)
            }
            TaskState::Digested(Digests { term, changed, databases }) => {
                let w = w.u64(6).u64(*term).u64(*changed).u64(databases.len() as u64);
                databases.iter().fold(w, |w, (name, digest)| w.text(name).u64(*digest))
            }
            TaskState::Fetched(pages) => {
                let w = w.u64(7).u64(pages.len() as u64);
                pages
                    .iter()
                    .fold(w, |w, (number, image)| w.u32(*number).u32(0).u64(image.len() as u64).bytes(image))
            }
            TaskState::StructureChecked(damage) => {
                w.u64(8).text(one_line(damage.as_deref().unwrap_or_default()).as_bytes())
            }
        };
        finish(w, VERIFY, 0).unwrap_or_default()
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let applied = r.u64("applied index")?;
        let task = match r.u64("state")? {
            0 => TaskState::Idle,
            1 => TaskState::Waiting,
            2 => TaskState::Running { done: r.u64("bytes read")?, total: r.u64("bytes")? },
            3 => TaskState::Missed,
            4 => TaskState::Failed(read_text(r)?),
            5 => TaskState::Scrubbed {
                findings: read_list(r, |r| {
                    let database = r.text("database")?.to_vec();
                    Ok(Finding { database, text: read_text(r)?, action: read_text(r)? })
                })?,
                unchecked: read_list(r, read_text)?,
            },
            6 => TaskState::Digested(Digests {
                term: r.u64("term")?,
                changed: r.u64("changed index")?,
                databases: read_list(r, |r| Ok((r.text("database")?.to_vec(), r.u64("digest")?)))?,
            }),
            7 => TaskState::Fetched(read_list(r, read_page)?),
            8 => TaskState::StructureChecked(Some(read_text(r)?).filter(|text| !text.is_empty())),
            found => return Err(DecodeError::Range { field: "state", max: 8, found }),
        };
        Ok(Self { applied, task })
    }
}

/// The text without control characters, cut to the limit.
fn one_line(text: &str) -> String {
    let fitting = text.char_indices().take_while(|(at, it)| at + it.len_utf8() <= FINDING_BYTES_MAX);
    fitting.map(|(_, it)| if it.is_control() { ' ' } else { it }).collect()
}

fn read_stored_finding(r: &mut Reader<'_>) -> Result<String, DecodeError> {
    let field = "finding";
    let text = r.text("finding")?;
    if text.len() > FINDING_BYTES_MAX {
        return Err(DecodeError::Range { field, max: FINDING_BYTES_MAX as u64, found: text.len() as u64 });
    }
    Ok(one_line(&String::from_utf8_lossy(text)))
}

fn write_texts<'w>(w: &'w mut Writer, texts: &[String]) -> &'w mut Writer {
    texts.iter().fold(w.u64(texts.len() as u64), |w, text| w.text(text.as_bytes()))
}

fn read_text(r: &mut Reader<'_>) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(r.text("text")?).into_owned())
}

fn read_page(r: &mut Reader<'_>) -> Result<(u32, Vec<u8>), DecodeError> {
    let number = r.u32("page")?;
    r.u32("padding")?;
    let len = r.count("page size", 1 << 16, 1)?;
    Ok((number, r.take("image", len)?.to_vec()))
}

fn read_list<T>(
    r: &mut Reader<'_>,
    item: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..r.count("list", u64::MAX, 8)?).map(|_| item(r)).collect()
}

#[cfg(test)]
mod tests {
    use super::{Check, Digests, Finding, TaskState, VerifyRequest, VerifyResponse};

    #[test]
    fn messages_come_back_whole_and_no_part_of_one_decodes() {
        let record = VerifyRequest::record(Check::Archive, ["a".to_owned()].into_iter(), None);
        let fetch = VerifyRequest::Fetch { database: b"a".to_vec(), pages: vec![(2, 3)] };
        let check = VerifyRequest::CheckStructure { database: b"a".to_vec() };
        for request in [
            VerifyRequest::Poll,
            VerifyRequest::Scrub,
            VerifyRequest::Digest { index: 7 },
            record,
            fetch,
            check,
        ] {
            let body = request.encode();
            assert_eq!(VerifyRequest::decode(&body), Ok(request));
            assert!((0..body.len()).all(|end| VerifyRequest::decode(&body[..end]).is_err()));
        }
        let finding = Finding { database: b"\xff".to_vec(), text: "b".to_owned(), action: "c".to_owned() };
        for task in [
            TaskState::Idle,
            TaskState::Waiting,
            TaskState::Running { done: 1, total: 2 },
            TaskState::Missed,
            TaskState::StructureChecked(None),
            TaskState::StructureChecked(Some("a".to_owned())),
            TaskState::Fetched(vec![(2, vec![7; 512])]),
            TaskState::Failed("a".to_owned()),
            TaskState::Scrubbed { findings: vec![finding], unchecked: vec!["d".to_owned()] },
            TaskState::Digested(Digests { term: 1, changed: 2, databases: vec![(b"a".to_vec(), 3)] }),
        ] {
            let response = VerifyResponse { applied: 9, task };
            let body = &response.encode()[8..];
            assert_eq!(VerifyResponse::decode(body), Ok(response));
            assert!((0..body.len()).all(|end| VerifyResponse::decode(&body[..end]).is_err()));
        }
    }

    #[test]
    fn release_6_gets_no_difference_of_digests_to_repair_by() {
        let outvoted = super::Outvoted { index: 9, database: b"a".to_vec() };
        let body = VerifyRequest::record(Check::Replicas, std::iter::empty(), Some(outvoted)).encode();
        assert_eq!(body, [3, 1, 0, 9, 0, b'a'.into()].map(u64::to_le_bytes).concat());
    }

    #[test]
    fn stored_findings_are_few_short_lines() {
        let record = |findings| VerifyRequest::Record { check: Check::Storage, findings, outvoted: None };
        let long = format!("\n{}", "é".repeat(400));
        let cut = VerifyRequest::record(Check::Storage, vec![long.clone(); 9].into_iter(), None);
        assert_eq!(
            VerifyRequest::decode(&cut.encode()),
            Ok(record(vec![format!(" {}", "é".repeat(299)); 8]))
        );
        for findings in [vec![long], vec![String::new(); 9]] {
            assert!(VerifyRequest::decode(&record(findings).encode()).is_err());
        }
    }
}
