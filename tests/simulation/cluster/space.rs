//! A cluster whose disks fill: those of all nodes, or of all but the leader.
//!
//! Checked: every read and write is answered in time; a leader with disk space keeps serving reads; with more
//! space writes work again, acknowledged rows are there and refused ones are not.

use std::time::Duration;

use dqlite::codec::client::{Context, FrameReader, OwnedParams, Param, Request, Response, Schema, failure};

use super::{Cluster, Place, ROUND};

const PAGE: u64 = 4096;

/// A write may wait 30 seconds for followers that free space; a read waits for a new leader's first entry at most.
const WRITE_PATIENCE: Duration = Duration::from_secs(45);
const READ_PATIENCE: Duration = Duration::from_secs(12);

/// Snapshots that have failed for long are sent every 32 seconds, and the network loses a quarter of them.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(400);

/// After this many failed writes, the disks grow.
const FAILURES: usize = 12;

/// Counts of the situations that the runs have covered.
#[derive(Debug, Default)]
pub struct Counts {
    /// Writes that a leader could not commit because its followers' disks were full.
    pub undecided: u64,
    /// Reads that a new leader refused because it could not commit its first entry.
    pub refused_reads: u64,
}

/// The code and text of a failure, if there is one.
type Answer = Result<(), (u64, String)>;

impl Cluster {
    pub fn run_on_small_disks(&mut self, counts: &mut Counts) -> Result<(), String> {
        (0..self.places.len()).try_for_each(|place| self.start(place))?;
        self.write_until_done("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, pad)")?;
        let leader = self.leaders().first().copied();
        let large = if leader.is_some() && self.below(3) == 0 { leader } else { None };
        for place in (0..self.places.len()).filter(|place| Some(*place) != large) {
            let disk = &self.places[place].disk;
            disk.set_capacity(Some(disk.used_bytes() + (10 + self.prng.below(60)) * PAGE));
        }
        let mut acknowledged = Vec::new();
        let mut refused = Vec::new();
        let mut failures = 0;
        for id in 0.. {
            match self.ask(&format!("INSERT INTO t VALUES({id}, ?)"), WRITE_PATIENCE)? {
                Ok(()) => acknowledged.push(id.to_string()),
                Err((code, text)) => {
                    counts.undecided += u64::from(text.contains("too many voters"));
                    refused.extend((code != failure::LEADERSHIP_LOST.code).then(|| id.to_string()));
                    failures += 1;
                }
            }
            if let Err((code, text)) = self.ask("SELECT count(*) FROM t", READ_PATIENCE)? {
                if large.is_some() {
                    return Err(format!("a leader with disk space refuses a read: {code} {text}"));
                }
                counts.refused_reads += u64::from(text.contains("on other nodes"));
            }
            if failures == FAILURES {
                break;
            }
            if failures == FAILURES / 2 && large.is_none() {
                self.move_lead_to_only_free_disk();
            }
        }
        self.places.iter().for_each(|place| place.disk.set_capacity(None));
        let count = acknowledged.len();
        let acknowledged = acknowledged.join(",");
        let refused = refused.join(",");
        // Fails with an overflow unless the rows are right.
        self.write_until_done(&format!(
            "CREATE TABLE IF NOT EXISTS c AS SELECT abs(-9223372036854775807 - \
             (total(id IN ({acknowledged})) != {count} OR total(id IN ({refused})) != 0)) FROM t"
        ))?;
        let end = self.now + CATCH_UP_PATIENCE;
        let applied = |place: &Place| place.node.as_ref().unwrap().core.stats().applied;
        while self.places.iter().any(|place| applied(place) != applied(&self.places[0])) {
            if self.now > end {
                return Err(format!(
                    "no catch-up: {:?}",
                    self.places.iter().map(applied).collect::<Vec<_>>()
                ));
            }
            self.round();
        }
        self.compare()
    }

    /// Another program takes the last bytes of all disks but a follower's, and the leader hands over.
    fn move_lead_to_only_free_disk(&mut self) {
        let Some(leader) = self.leaders().first().copied() else { return };
        let free = self.other_than(&[leader]);
        for (at, place) in self.places.iter().enumerate() {
            place.disk.set_capacity((at != free).then(|| place.disk.used_bytes()));
        }
        self.transfer(leader);
    }

    fn write_until_done(&mut self, sql: &str) -> Result<(), String> {
        let mut answer = Ok(());
        for _ in 0..300 {
            answer = self.ask(sql, WRITE_PATIENCE)?;
            if answer.is_ok() {
                return Ok(());
            }
        }
        Err(format!("{sql}: {answer:?} on large disks"))
    }

    /// All nodes do their work, then a little time passes.
    fn round(&mut self) {
        for _ in 0..4 {
            for place in 0..self.places.len() {
                self.work(place, true);
                self.carry(place, usize::MAX);
            }
        }
        self.pass(ROUND);
    }

    /// Runs a statement on a new connection to the leader. Its parameter is a page of random bytes.
    fn ask(&mut self, sql: &str, patience: Duration) -> Result<Answer, String> {
        let Some(place) = self.leaders().first().copied() else {
            (0..10).for_each(|_| self.round());
            return Ok(Err((failure::NOT_LEADER.code, "no leader".to_owned())));
        };
        let number = self.next_connection();
        let conn = self.places[place].node.as_mut().unwrap().connect(number);
        let pad: Vec<u8> = (0..3900).map(|_| self.prng.next_u64().to_le_bytes()[3]).collect();
        let blob = [Param::Blob(&pad)];
        let params = OwnedParams::new(if sql.contains('?') { &blob[..] } else { &[] });
        let schema = Schema::V0;
        let params = params.view();
        let statement = match sql.starts_with("SELECT") {
            true => Request::QuerySql { schema, db: 0, sql: sql.as_bytes(), params },
            false => Request::ExecSql { schema, db: 0, sql: sql.as_bytes(), params },
        };
        let deadline = self.now + patience;
        let mut answer = Ok(());
        for request in [Request::Open { filename: b"test", flags: 0, vfs: b"" }, statement] {
            self.places[place].node.as_mut().unwrap().receive(conn, &request.encode().unwrap());
            let mut frames = FrameReader::new(1 << 20);
            while !self.places[place].node.as_mut().unwrap().answer(conn, &mut frames, usize::MAX) {
                if self.now > deadline {
                    return Err(format!("{sql}: no answer in {patience:?}"));
                }
                self.round();
            }
            let frame = frames.next_frame().unwrap().unwrap();
            if let Ok(Response::Failure { code, text }) = Response::decode(frame, Context::default()) {
                answer = Err((code, String::from_utf8_lossy(text).into_owned()));
                break;
            }
        }
        self.hang_up_client(place, conn);
        Ok(answer)
    }
}
