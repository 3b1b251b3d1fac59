//! Verdict: what verifications have found on a node, and its text in the file `last-verify`.
//!
//! The first line is `time SECONDS`. Each other line is the name of a check, and one of its findings.

use crate::codec::client::verify::Check;

/// The result of the last run of each check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredVerdict {
    time: u64,
    findings: Vec<(Check, String)>,
}

impl StoredVerdict {
    /// When the node's storage was last checked, in seconds since 1970; 0 if that is not known.
    pub fn time(&self) -> u64 {
        self.time
    }

    pub fn findings(&self, check: Check) -> impl Iterator<Item = &str> {
        self.findings.iter().filter(move |(of, _)| *of == check).map(|(_, text)| text.as_str())
    }

    /// Replaces the findings of a check that has just run. Each finding is one line.
    pub fn replace(&mut self, check: Check, findings: Vec<String>, time: u64) {
        self.findings.retain(|(of, _)| *of != check);
        self.findings.extend(findings.into_iter().map(|text| (check, text)));
        if check == Check::Storage {
            self.time = time;
        }
    }

    /// The substitute for a stored verdict that cannot be read, and that may have had findings.
    pub fn lost(why: &str) -> Self {
        let text = format!("the result of the last verification is lost: {why}; run dqlite-node verify");
        Self { time: 0, findings: vec![(Check::Storage, text)] }
    }

    pub fn encode(&self) -> String {
        let lines = self.findings.iter().map(|(check, text)| format!("{} {text}\n", check.name()));
        [format!("time {}\n", self.time)].into_iter().chain(lines).collect()
    }

    pub fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let time = lines.next()?.strip_prefix("time ")?.parse().ok()?;
        let finding = |line: &str| {
            if line.contains(char::is_control) {
                return None;
            }
            let (name, text) = line.split_once(' ')?;
            Some((Check::ALL.into_iter().find(|check| check.name() == name)?, text.to_owned()))
        };
        Some(Self { time, findings: lines.map(finding).collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, StoredVerdict};

    #[test]
    fn only_the_same_check_clears_a_finding() {
        let mut verdict = StoredVerdict::decode("time 5\nstorage a b\narchive c\nreplicas d\n").unwrap();
        verdict.replace(Check::Storage, Vec::new(), 6);
        verdict.replace(Check::Replicas, vec!["e".to_owned()], 7);
        assert_eq!(verdict.encode(), "time 6\narchive c\nreplicas e\n");
    }

    #[test]
    fn a_damaged_text_is_no_clean_result() {
        for text in ["", "time x\n", "time 5\nstorbge a\n", "time 5\nstorage \0\n"] {
            assert_eq!(StoredVerdict::decode(text), None, "{text:?}");
        }
    }
}
