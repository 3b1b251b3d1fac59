//! The structural check of each copy of a database on which the replicas differ.

use std::collections::BTreeMap;
use std::fmt;

use dqlite_formats::protocol::verify::{TaskState, VerifyRequest};
use dqlite_wire::together;

use super::nodes::{Nodes, POLL, failure};

/// The result for one copy.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Structure {
    Passes,
    /// Describes the first damage that was found.
    Fails(String),
    /// Says why the check has no result.
    Unknown(String),
}

/// The results by the addresses of their nodes.
pub struct Structures(pub BTreeMap<String, Structure>);

impl Structures {
    /// Asks the nodes at these addresses to check their copies.
    pub fn check(nodes: &mut Nodes, database: &[u8], holders: &[&str]) -> Self {
        let asked = nodes.replicas().into_iter().filter(|node| holders.contains(&node.address()));
        Self(BTreeMap::from_iter(together(asked, |node| {
            node.send(&VerifyRequest::CheckStructure { database: database.to_vec() });
            while node.poll() {
                dqlite_wire::pause(POLL);
            }
            let result = match &node.last().task {
                TaskState::StructureChecked(damage) => {
                    damage.clone().map_or(Structure::Passes, Structure::Fails)
                }
                _ => Structure::Unknown(failure(node).to_owned()),
            };
            (node.address().to_owned(), result)
        })))
    }

    pub fn fails(&self, node: &str) -> bool {
        matches!(self.0.get(node), Some(Structure::Fails(_)))
    }

    pub fn passes(&self, node: &str) -> bool {
        self.0.get(node) == Some(&Structure::Passes)
    }
}

impl fmt::Display for Structures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups = BTreeMap::<&Structure, Vec<&str>>::new();
        self.0.iter().for_each(|(node, result)| groups.entry(result).or_default().push(node));
        let parts = groups.into_iter().map(|(result, nodes)| match (result, nodes.join(", ")) {
            (Structure::Passes, nodes) => format!("passes on {nodes}"),
            (Structure::Fails(damage), nodes) => format!("fails on {nodes} ({damage})"),
            (Structure::Unknown(reason), nodes) => format!("has no result on {nodes} ({reason})"),
        });
        write!(f, "the structural check {}", parts.collect::<Vec<_>>().join(" and "))
    }
}
