//! The source of a main file's version: the own node, or the link. A transaction can move from the first to the second.

use super::lineage::Origin;
use super::local::LocalReads;
use super::{Intent, MainFile};
use crate::link::Link;
use crate::target::Target;
use crate::trouble::{Trouble, code};
use crate::version::Version;

impl MainFile {
    /// Needs no leader if the own node has the database.
    pub fn open(target: &Target) -> Result<Self, Trouble> {
        let local = LocalReads::open(target);
        let Some(version) = local.version() else { return Link::open(target).map(Self::new) };
        let mut file = Self::new(Link::open_unconnected(target)?);
        (file.local, file.page_size) = (local, version.page_size);
        Ok(file)
    }

    /// The version in hand.
    pub(super) fn version(&self) -> Option<Version> {
        self.local.version().map(Version::from).or_else(|| self.link.as_ref()?.version())
    }

    /// Returns whether the transaction has begun on the own node. Otherwise the link has to begin it.
    pub(super) fn begin_locally(&mut self, intent: Intent) -> bool {
        let Some(link) = &mut self.link else { return false };
        let is_suitable = match intent {
            Intent::Read => true,
            // The move to the link costs a round trip.
            Intent::Deferred => {
                let may_write = std::mem::take(&mut self.has_upgraded) || link.expects_write();
                !may_write || link.target().allows_any_age
            }
            Intent::Write { .. } => false,
        };
        let has_begun = is_suitable && self.local.begin(link.target());
        if has_begun {
            link.expire()
        } else {
            self.local.leave()
        }
        has_begun
    }

    /// Moves a transaction from the own node to the link. If that fails, it stays where it is.
    pub(super) fn move_to_link(&mut self) -> Result<(), Trouble> {
        let (Some(version), Some(link)) = (self.local.version(), &mut self.link) else { return Ok(()) };
        link.continue_read(&version.into()).inspect_err(|_| self.local.note_seen(link.version()))?;
        self.local.leave();
        self.check_cookie();
        Ok(())
    }

    /// A page of the version in hand.
    pub(super) fn stored_image(&mut self, page: u32) -> Result<&[u8], Trouble> {
        if self.local.version().is_some() {
            match self.local.load(page) {
                Ok(()) => return Ok(self.local.loaded(page)),
                Err(reason) => self
                    .move_to_link()
                    .map_err(|it| Trouble::new(code::IOERR, format!("{reason}; {}", it.text)))?,
            }
        }
        self.link()?.page(page)
    }

    /// No transaction is open any more.
    pub(super) fn release_version(&mut self) {
        if self.local.version().is_some() {
            self.local.release();
        } else if let Some(link) = &mut self.link {
            self.local.note_seen(link.version());
            link.release();
        }
    }

    pub(super) fn origin(&self) -> Option<(Origin, Version)> {
        let origin = match self.local.version() {
            Some(version) => version.into(),
            None => Origin::Link(self.link.as_ref()?.counts.connects),
        };
        Some((origin, self.version()?))
    }

    /// A transaction begins. After a doubt on the link, SQLite reads the schema and repeats its statement. That read has to
    /// end the doubt: otherwise both would alternate for as long as others write.
    pub(super) fn check_cookie(&mut self) {
        let Some((origin, version)) = self.origin() else { return };
        let is_on_link = matches!(origin, Origin::Link(_));
        if let Some(theirs) = self.local.take_matched() {
            self.lineage.note_proof(origin, theirs);
        } else if is_on_link
            && !self.lineage.knows(origin)
            && let Some(own) = self.local.peek().filter(|own| own.id.0 == version.id.0)
        {
            self.lineage.note_proof(own.into(), version);
        }
        if !self.lineage.continues(origin, version) {
            self.cookie.doubt();
            if is_on_link {
                self.local.request_proof();
            }
        }
    }
}
