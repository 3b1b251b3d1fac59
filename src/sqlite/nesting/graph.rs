//! Dependency graph of named definitions: views, common table expressions or generated columns.
//!
//! A definition depends on each one whose name it mentions, in whatever place and scope. So the graph has more
//! edges than SQLite follows, and may have cycles. SQLite enters no definition twice on one path: a strongly
//! connected component counts with the sum of its members. Nothing here recurses.

use std::collections::BTreeMap;

use super::tokens::Name;

/// One definition.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Definition {
    /// The words of which one is its name.
    pub(super) names: Vec<Name>,
    /// Its depth without what it depends on.
    pub(super) depth: usize,
    pub(super) mentions: Vec<Name>,
}

/// For each definition, its depth together with the deepest chain of those that it depends on.
pub(super) fn chained_depths(definitions: &[Definition]) -> Vec<usize> {
    // Each name is a node too, so that many definitions of one name do not multiply the edges.
    let mut nodes: Vec<Node> = definitions.iter().map(|it| Node::new(it.depth)).collect();
    let mut named = BTreeMap::new();
    for (at, definition) in definitions.iter().enumerate() {
        for name in &definition.names {
            let place = *named.entry(*name).or_insert_with(|| {
                nodes.push(Node::new(0));
                nodes.len() - 1
            });
            nodes.get_mut(place).into_iter().for_each(|node| node.edges.push(at));
        }
    }
    for (node, definition) in nodes.iter_mut().zip(definitions) {
        node.edges.extend(definition.mentions.iter().filter_map(|name| named.get(name)));
    }
    let mut search = Search { nodes, path: Vec::new(), open: Vec::new() };
    (0..definitions.len()).map(|root| search.depth_from(root).unwrap_or(usize::MAX)).collect()
}

#[derive(Debug)]
struct Node {
    own: usize,
    /// The edges that were not followed yet.
    edges: Vec<usize>,
    state: State,
}

impl Node {
    fn new(own: usize) -> Self {
        Self { own, edges: Vec::new(), state: State::New }
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    New,
    /// Its component is not complete. It has this place in [`Search::open`].
    Open(usize),
    Done(usize),
}

/// A node on the path of the search.
#[derive(Clone, Copy, Debug)]
struct Visit {
    node: usize,
    /// Its place in [`Search::open`], and the lowest one that it reaches.
    place: usize,
    lowest: usize,
    /// The deepest complete component that it reaches.
    below: usize,
}

/// Tarjan's search for strongly connected components.
struct Search {
    nodes: Vec<Node>,
    path: Vec<Visit>,
    open: Vec<usize>,
}

impl Search {
    fn depth_from(&mut self, root: usize) -> Option<usize> {
        loop {
            let Some(visit) = self.path.last_mut() else {
                match self.nodes.get(root)?.state {
                    State::Done(depth) => return Some(depth),
                    State::New | State::Open(_) => self.enter(root)?,
                }
                continue;
            };
            let Some(next) = self.nodes.get_mut(visit.node)?.edges.pop() else {
                self.leave()?;
                continue;
            };
            match self.nodes.get(next)?.state {
                State::New => self.enter(next)?,
                State::Open(place) => visit.lowest = visit.lowest.min(place),
                State::Done(depth) => visit.below = visit.below.max(depth),
            }
        }
    }

    fn enter(&mut self, node: usize) -> Option<()> {
        let place = self.open.len();
        self.nodes.get_mut(node)?.state = State::Open(place);
        self.open.push(node);
        self.path.push(Visit { node, place, lowest: place, below: 0 });
        Some(())
    }

    fn leave(&mut self) -> Option<()> {
        let Visit { place, lowest, mut below, .. } = self.path.pop()?;
        if lowest == place {
            let members = self.open.split_off(place);
            for member in &members {
                below = below.saturating_add(self.nodes.get(*member)?.own);
            }
            for member in members {
                self.nodes.get_mut(member)?.state = State::Done(below);
            }
        }
        if let Some(parent) = self.path.last_mut() {
            (parent.lowest, parent.below) = (parent.lowest.min(lowest), parent.below.max(below));
        }
        Some(())
    }
}
