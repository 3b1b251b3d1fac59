//! The request ARCHIVED, by which an archiver tells a node how current the archive is.

mod expected;
mod summary;

use std::fmt;

pub use self::expected::ExpectedArchives;
pub use self::summary::ArchiveSummary;
use crate::protocol::bytes::Writer;
use crate::protocol::{DecodeError, Reader};

/// The item of a node's report with the seconds since it received an [`ArchiveHealth`].
const AGE_ITEM: &str = "archive_report_age";

/// The item with the seconds until the archive is stuck.
const SECONDS_LEFT_ITEM: &str = "archive_seconds_left";

/// The item with [`ArchiveHealth::problem`].
const PROBLEM_ITEM: &str = "archive_problem";

/// The items with the numbers of an [`ArchiveHealth`], in their order in the request.
const NUMBER_ITEMS: [&str; 8] = [
    "archive_writer",
    "archive_storing",
    SECONDS_LEFT_ITEM,
    "archive_keep_for",
    "archive_since",
    "archive_since_index",
    "archive_record",
    "archive_upload",
];

/// A longer problem or location is truncated.
const TEXT_BYTES_MAX: usize = 1024;

/// The body of ARCHIVED: times in seconds since 1970, or 0 if unknown. A node only passes them on in reports and
/// metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Archived {
    /// The time of the newest stored commit.
    pub commit: u64,
    /// The archive has every commit up to this time.
    pub complete: u64,
    /// The archive counts as stuck unless another request arrives by this time. With 0, the node stops expecting
    /// the archive.
    pub due: u64,
}

impl Archived {
    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { commit: r.u64("commit")?, complete: r.u64("complete")?, due: r.u64("due")? })
    }
}

/// A line of commits of one cluster identity. Clusters that run on copies of the same disks share the identity, so the one
/// that finds commits of the other in its archive continues there as the next branch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Branch {
    pub history: u64,
    pub number: u64,
}

impl Branch {
    pub fn first(history: u64) -> Self {
        Self { history, number: 0 }
    }

    /// The name of its timeline in an archive. The step is large because provisional identities may be close to each other.
    pub fn timeline(self) -> u64 {
        self.history.wrapping_add(self.number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// `other` if that is a later branch of the same history, else this one.
    #[must_use]
    pub fn or_later(self, other: Option<Self>) -> Self {
        other.filter(|other| other.history == self.history && other.number > self.number).unwrap_or(self)
    }

    fn parse(text: &str) -> Option<Self> {
        let (history, number) = text.split_once('/')?;
        Some(Self { history: u64::from_str_radix(history, 16).ok()?, number: number.parse().ok()? })
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}/{}", self.history, self.number)
    }
}

/// The fields that follow [`Archived`] in the body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveHealth {
    /// A random number that names the archiver.
    pub writer: u64,
    /// The archiver is storing commits or a copy, so no other needs to take over.
    pub is_storing: bool,
    /// Like [`Archived::due`], but independent of wall clocks.
    pub seconds_left: u64,
    /// The retention, in seconds.
    pub keep_for: u64,
    /// The time and the index from which every commit can be restored, or 0 if they are not known.
    pub since: u64,
    pub since_index: u64,
    /// The newest record's number and its random upload ID. Both are 0 until a copy is complete.
    pub record: u64,
    pub upload: u64,
    /// A problem that needs an operator; empty if there is none.
    pub problem: String,
    /// The archive's URL or absolute path.
    pub location: String,
    /// The branch archived in that location, once the archiver has read its claims.
    pub branch: Option<Branch>,
}

impl ArchiveHealth {
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.bytes(self.numbers().map(u64::to_le_bytes).as_flattened());
        for text in [&self.problem, &self.location, &self.branch.map(|it| it.to_string()).unwrap_or_default()]
        {
            w.text(Self::clean(text).as_bytes());
        }
        w.into_bytes()
    }

    /// Returns `None` if the bytes do not begin with these fields.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let health = Self::from_numbers(NUMBER_ITEMS.map(|name| r.u64(name).ok()))?;
        let mut text = |name| r.text(name).ok().map(|text| Self::clean(&String::from_utf8_lossy(text)));
        let problem = text("problem")?;
        let location = text("location")?;
        Some(Self { problem, location, branch: Branch::parse(&text("branch")?), ..health })
    }

    /// Reduces a text to the form that a node keeps: one line of limited length.
    pub fn clean(text: &str) -> String {
        let kept = text.char_indices().take_while(|(at, it)| at + it.len_utf8() <= TEXT_BYTES_MAX);
        kept.map(|(_, it)| if it.is_control() { ' ' } else { it }).collect()
    }

    /// Its items in a node's report.
    pub fn report_items(&self) -> Vec<(&'static str, String)> {
        let problem = (!self.problem.is_empty()).then(|| (PROBLEM_ITEM, self.problem.clone()));
        NUMBER_ITEMS.into_iter().zip(self.numbers().map(|number| number.to_string())).chain(problem).collect()
    }

    /// The inverse of [`Self::report_items`]. `item` looks up a value by name.
    pub fn from_report<'a>(item: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let health = Self::from_numbers(NUMBER_ITEMS.map(|name| item(name)?.parse().ok()))?;
        Some(Self { problem: item(PROBLEM_ITEM).unwrap_or_default().to_owned(), ..health })
    }

    fn numbers(&self) -> [u64; 8] {
        let Self { writer, is_storing, seconds_left, keep_for, since, since_index, record, upload, .. } =
            *self;
        [writer, is_storing.into(), seconds_left, keep_for, since, since_index, record, upload]
    }

    fn from_numbers(numbers: [Option<u64>; 8]) -> Option<Self> {
        let [writer, is_storing, seconds_left, keep_for, since, since_index, record, upload] = numbers;
        Some(Self {
            writer: writer?,
            is_storing: is_storing? != 0,
            seconds_left: seconds_left?,
            keep_for: keep_for?,
            since: since?,
            since_index: since_index?,
            record: record?,
            upload: upload?,
            ..Self::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ArchiveHealth, Branch, TEXT_BYTES_MAX};

    #[test]
    fn health_survives_the_request_and_the_report_and_is_optional() {
        let numbers = ArchiveHealth::from_numbers([9, 1, 2, 3, 4, 5, 6, 7].map(Some)).unwrap();
        let health = ArchiveHealth { problem: "full".to_owned(), ..numbers };
        let bytes = health.encode();
        let items = health.report_items();
        assert_eq!(ArchiveHealth::decode(&bytes).as_ref(), Some(&health));
        let item = |name: &str| items.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        assert_eq!(ArchiveHealth::from_report(item).as_ref(), Some(&health));
        assert!((0..bytes.len()).all(|length| ArchiveHealth::decode(&bytes[..length]).is_none()));
        let named =
            ArchiveHealth { location: "/a".to_owned(), branch: Some(Branch::first(7)), ..health.clone() };
        assert_eq!(ArchiveHealth::decode(&named.encode()), Some(named));
        let long = ArchiveHealth { problem: "x".repeat(5000), ..health }.encode();
        assert_eq!(ArchiveHealth::decode(&long).unwrap().problem.len(), TEXT_BYTES_MAX);
    }
}
