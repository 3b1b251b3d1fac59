//! How a link gets to its database on the leader.

use std::time::{Duration, Instant};

use dqlite_wire::{Access, Connection, Error, code as server_code};

use super::Link;
use crate::target::{CONNECT, Target};
use crate::trouble::{self, Trouble, code};

/// The pause before a server is asked again that leads and does not serve yet.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

impl Link {
    /// A new link. Earlier releases took comments and escapes for a part of the name: a database that they have made
    /// under that name stays the one of this stub.
    pub(super) fn choose_database(target: &Target) -> Result<Self, Trouble> {
        let new = || Self::new(target, std::process::id());
        let Some(literal) = &target.literal else { return new() };
        let mut link = Self { database: literal.clone(), ..new()? };
        match link.begin(Access::Read, Duration::ZERO) {
            // The certificate is for other names, or only for reading and there is no such database.
            Err(trouble) if [code::AUTH, code::CANTOPEN].contains(&trouble.code) => return new(),
            begun => begun?,
        }
        link.release();
        if link.version.is_none_or(|version| version.n_pages <= 1) {
            return new();
        }
        trouble::print(format_args!(
            "the database {literal:?} exists, so it is opened and not {:?}. To confirm that, write its name in the stub \
             as {}",
            target.database,
            percent_encoding::utf8_percent_encode(literal, percent_encoding::NON_ALPHANUMERIC)
        ));
        Ok(link)
    }

    /// Finds the leader and opens the database there.
    pub(super) fn connect(&mut self, deadline: Instant) -> Result<(), Trouble> {
        self.forget();
        let mut is_reported = false;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let limit = if is_reported { left } else { left.min(CONNECT) };
            match self.cluster.leader(limit).and_then(|leader| self.open_on(leader)) {
                Ok(connection) => {
                    self.turns.handle_connection(connection.offers_flush());
                    self.line.set(Some(connection));
                    self.counts.connects += 1;
                    return Ok(());
                }
                // Else the program seems to hang.
                Err(error @ Error::NoLeader(_)) if limit < left => {
                    trouble::print(format_args!("{:?}: still waiting: {error}", self.database));
                    is_reported = true;
                }
                // It has ceased to lead since.
                Err(error)
                    if is_another_leaders(&error)
                        && !error.is_refusal_for_good()
                        && Instant::now() + PAUSE < deadline =>
                {
                    std::thread::sleep(PAUSE);
                }
                Err(error) => return Err(self.failed(error.into())),
            }
        }
    }

    /// Opens the database on the leader.
    pub(super) fn open_on(&self, mut leader: Connection) -> Result<Connection, Error> {
        if !leader.has_extensions()? {
            let text = format!(
                "the leader at {} is a server of the C library, which serves no pages to programs",
                leader.address()
            );
            return Err(Error::Invalid(text));
        }
        leader.open(&self.database)?;
        Ok(leader)
    }
}

/// Whether another server leads now, or this one cannot be reached.
pub(super) fn is_another_leaders(error: &Error) -> bool {
    match error {
        Error::Io { .. } => true,
        // 12: the database was closed with the end of the leadership.
        Error::Refused { code, .. } => {
            matches!(*code, server_code::NOT_LEADER | server_code::LEADERSHIP_LOST | 12)
        }
        _ => false,
    }
}
