//! One state of a database, read page by page.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use dqlite_formats::btree::{DEPTH_MAX, Layout, Node, Payload, header};

use crate::record::Encoding;
use crate::{Error, Result, damaged};

/// Limit for the parsed pages that a state keeps. A small commit then reads each page once, in all its passes.
const CACHED_NODES_MAX: usize = 128;

/// The pages of one state of a database.
pub trait PageSource {
    /// Zero if the database is empty or does not exist.
    fn page_count(&self) -> u32;

    /// Reads the page with a number from 1 to the page count.
    fn read(&self, number: u32) -> io::Result<Arc<[u8]>>;
}

/// The content of a database file.
#[derive(Clone, Copy)]
pub struct FileImage<'a>(pub &'a [u8]);

impl FileImage<'_> {
    /// Without a valid header the file counts as one page, which the decoder then rejects.
    fn page_bytes(self) -> usize {
        header::page_size(self.0).map_or(self.0.len().max(1), |size| size as usize)
    }
}

impl PageSource for FileImage<'_> {
    fn page_count(&self) -> u32 {
        u32::try_from(self.0.len().div_ceil(self.page_bytes())).unwrap_or(u32::MAX)
    }

    fn read(&self, number: u32) -> io::Result<Arc<[u8]>> {
        let page = self.0.chunks(self.page_bytes()).nth((number as usize).wrapping_sub(1));
        page.map(Arc::from).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

/// A b-tree of rows.
#[derive(Clone, Copy, Debug)]
pub struct Tree {
    /// Stays the same from state to state for as long as the same bytes mean the same rows. Never zero.
    pub id: u32,
    pub root: u32,
    pub has_rowids: bool,
}

/// A database that has pages, with the format in its header.
pub struct State<'a> {
    source: &'a dyn PageSource,
    first: Arc<[u8]>,
    layout: Layout,
    nodes: RefCell<BTreeMap<u32, Rc<Node>>>,
}

impl<'a> State<'a> {
    /// `None` for a database without pages.
    pub fn open(source: &'a dyn PageSource) -> Result<Option<Self>> {
        if source.page_count() == 0 {
            return Ok(None);
        }
        let first = source.read(1).map_err(Error::Read)?;
        let size = header::page_size(&first).filter(|size| *size as usize == first.len());
        let size = size.ok_or_else(|| damaged(1, "SQLite's header with the size of the page", "another"))?;
        let layout = Layout::new(size, header::reserved_bytes(&first), false).map_err(Error::Damaged)?;
        Ok(Some(Self { source, first, layout, nodes: RefCell::default() }))
    }

    pub fn page_count(&self) -> u32 {
        self.source.page_count()
    }

    pub fn encoding(&self) -> Encoding {
        Encoding::of(&self.first)
    }

    /// Whether a page means the same in both states.
    pub fn has_format_of(&self, other: &State<'_>) -> bool {
        let format = |state: &State<'_>| (state.first.len(), state.layout.usable, state.encoding());
        format(self) == format(other)
    }

    /// Page 1 without the database header, which changes with most commits.
    pub fn schema_root(&self) -> &[u8] {
        self.first.get(header::BYTES..).unwrap_or_default()
    }

    /// A page of a tree, `depth` levels below the root.
    pub fn node(&self, tree: Tree, number: u32, depth: usize) -> Result<Rc<Node>> {
        if depth > DEPTH_MAX {
            return Err(damaged(number, "20 levels at most", "more"));
        }
        let mut nodes = self.nodes.borrow_mut();
        let node = match nodes.get(&number) {
            Some(node) => Rc::clone(node),
            None => {
                let node =
                    Rc::new(Node::parse(self.layout, number, self.read(number)?).map_err(Error::Damaged)?);
                if nodes.len() == CACHED_NODES_MAX {
                    nodes.clear();
                }
                nodes.insert(number, Rc::clone(&node));
                node
            }
        };
        if node.is_table != tree.has_rowids {
            return Err(damaged(number, "a page of the kind that its table has", "another"));
        }
        Ok(node)
    }

    /// Visits the overflow pages of a record, each with its number and its part of the record.
    pub fn overflow(
        &self,
        payload: Payload<'_>,
        mut visit: impl FnMut(u32, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let Some(mut number) = payload.overflow else { return Ok(()) };
        let mut left = payload.len - payload.local.len();
        loop {
            let page = self.read(number)?;
            let (next, content) = page.split_first_chunk().unwrap_or((&[0; 4], &[]));
            let part = content.get(..left.min(self.layout.usable - 4));
            let part = part.ok_or_else(|| damaged(number, "a whole page", "a shorter one"))?;
            visit(number, part)?;
            left -= part.len();
            match (left, u32::from_be_bytes(*next)) {
                (0, 0) => return Ok(()),
                (0, next) => return Err(damaged(number, "the end of a record", format_args!("page {next}"))),
                (_, 0) => return Err(damaged(number, &format!("{left} more bytes of a record"), "its end")),
                (_, next) => number = next,
            }
        }
    }

    /// A whole record. Its memory grows with the pages that exist, not with the length that the cell claims.
    pub fn record<'p>(&self, payload: Payload<'p>) -> Result<Cow<'p, [u8]>> {
        let mut record = Cow::Borrowed(payload.local);
        self.overflow(payload, |_, part| {
            record.to_mut().extend_from_slice(part);
            Ok(())
        })?;
        Ok(record)
    }

    fn read(&self, number: u32) -> Result<Arc<[u8]>> {
        let count = self.page_count();
        if !(1..=count).contains(&number) {
            return Err(Error::Damaged(format!(
                "expected a page from 1 to {count}, found a link to {number}"
            )));
        }
        let page = self.source.read(number).map_err(Error::Read)?;
        if page.len() != self.first.len() {
            return Err(damaged(number, &format!("{} bytes", self.first.len()), page.len()));
        }
        Ok(page)
    }
}
