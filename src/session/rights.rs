//! Rights of a connection: all at first, and fewer after each RESTRICT. Nothing gives a right back.
//!
//! The checks list what a restricted connection may do, so a new request is refused until it is added here. What SQL
//! may do is up to the connection's SQLite, which is opened for its [`Access`].

use crate::codec::client::front_end::Restriction;
use crate::codec::client::pages::{self, PagesRequest};
use crate::codec::client::request as kind;
use crate::codec::client::{Failure, failure};

/// What a connection may do with the databases that it may open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The connection is not restricted.
    Full,
    /// It reads and writes, in SQLite's defensive mode.
    ReadWrite,
    /// It never takes the write lock.
    ReadOnly,
}

/// The requests of a restricted connection. Those that name a database are checked again.
const ALLOWED: [u8; 18] = [
    kind::LEADER,
    kind::CLIENT,
    kind::OPEN,
    kind::PREPARE,
    kind::EXEC,
    kind::QUERY,
    kind::FINALIZE,
    kind::EXEC_SQL,
    kind::QUERY_SQL,
    kind::INTERRUPT,
    kind::DUMP,
    kind::CLUSTER,
    kind::DESCRIBE,
    kind::REPORT,
    kind::DUMP_PARTS,
    kind::PAGES,
    kind::RESTRICT,
    kind::FOLLOW,
];

/// The rights of one connection.
#[derive(Debug, Default)]
pub(super) struct Rights(Option<Restriction>);

impl Rights {
    /// Keeps only what both the present rights and `to` allow.
    pub(super) fn reduce(&mut self, mut to: Restriction) {
        if let Some(before) = &self.0 {
            to.databases.retain(|name| before.databases.contains(name));
            to.read_only |= before.read_only;
        }
        self.0 = Some(to);
    }

    pub(super) fn access(&self) -> Access {
        match self.0 {
            None => Access::Full,
            Some(Restriction { read_only: false, .. }) => Access::ReadWrite,
            Some(Restriction { read_only: true, .. }) => Access::ReadOnly,
        }
    }

    /// Whether the connection may send requests of this type.
    pub(super) fn check_type(&self, kind: u8) -> Result<(), Failure> {
        if self.0.is_none() || ALLOWED.contains(&kind) {
            Ok(())
        } else {
            Err(failure::request_not_allowed(kind))
        }
    }

    /// Whether it may use this database. The empty name, which stands for all in a dump, is never allowed.
    pub(super) fn check_database(&self, name: &[u8]) -> Result<(), Failure> {
        let allows = |limits: &Restriction| !name.is_empty() && limits.databases.contains(name);
        if self.0.as_ref().is_none_or(allows) { Ok(()) } else { Err(failure::database_not_allowed(name)) }
    }

    /// Checks the databases that it wants to follow. An empty list, which stands for all, is replaced by the
    /// databases that the connection may use.
    pub(super) fn select(&self, names: &mut Vec<Vec<u8>>) -> Result<(), Failure> {
        if let Some(limits) = &self.0
            && names.is_empty()
        {
            names.extend(limits.databases.iter().filter(|name| !name.is_empty()).cloned());
            return if names.is_empty() { Err(failure::database_not_allowed(b"")) } else { Ok(()) };
        }
        names.iter().try_for_each(|name| self.check_database(name))
    }

    /// Whether it may send this request for pages.
    pub(super) fn check_pages(&self, request: &PagesRequest) -> Result<(), Failure> {
        let only_reads = matches!(
            request,
            PagesRequest::Begin { access: pages::Access::Read, .. }
                | PagesRequest::Read { .. }
                | PagesRequest::End
        );
        if only_reads || self.access() != Access::ReadOnly { Ok(()) } else { Err(failure::read_only()) }
    }
}
