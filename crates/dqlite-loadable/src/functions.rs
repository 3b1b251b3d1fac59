//! The SQL functions.

use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, Instant};

use dqlite_embed::{Cancellation, Error, ErrorKind, Member, Node, Role};
use serde_json::{Value, json};

use crate::calls::{self, Work};
use crate::value::{Answer, Argument, Failure};
use crate::{messages, nodes, options};

/// How often a wait for readiness checks whether it was cancelled or its node was stopped.
const READY_STEP: Duration = Duration::from_millis(100);

/// The names after `dqlite_`, with their parameters.
pub const FUNCTIONS: [(&str, &str); 14] = [
    ("start", "directory [, options]"),
    ("database", "node, name [, options]"),
    ("databases", "node"),
    ("delete_database", "node, name"),
    ("attached", "node"),
    ("detach_with_thread", "node"),
    ("health", "node"),
    ("members", "node"),
    ("leader", "node"),
    ("ready", "node, seconds"),
    ("stop", "node"),
    ("async", "function, arguments..."),
    ("await", "call, seconds"),
    ("cancel", "call"),
];

pub fn call(name: &str, arguments: &[Argument]) -> Result<Answer, Failure> {
    match (name, arguments) {
        ("database", [node, name] | [node, name, _]) => {
            let name = name.text("name")?;
            let query = options::query(arguments.get(2))?;
            let path = nodes::get(node.id("node")?)?.database_with(name, &query)?;
            Ok(Answer::Text(path.into_os_string().into_vec()))
        }
        ("attached", [node]) => Ok(nodes::get(node.id("node")?)?.is_attached().into()),
        ("detach_with_thread", [node]) => nodes::detach_with_thread(node.id("node")?).map(|()| true.into()),
        ("async", [function, rest @ ..]) => {
            let function = function.text("function")?;
            let work = blocking(function, rest)?.ok_or_else(|| {
                Failure::Misuse(format!(
                    "expected start, stop, health, members, leader, ready, databases or delete_database with its arguments, \
                     found {function:?} with {}",
                    rest.len()
                ))
            })?;
            calls::begin(work).map(Answer::Integer)
        }
        ("await", [call, seconds]) => calls::wait(call.id("call")?, seconds.seconds()?),
        ("cancel", [call]) => calls::cancel(call.id("call")?).map(Answer::from),
        _ => blocking(name, arguments)?.ok_or_else(|| usage(name, arguments.len()))?(&Cancellation::new()),
    }
}

/// Prepares a call of a blocking function. Returns `None` if none has this name and number of arguments.
fn blocking(name: &str, arguments: &[Argument]) -> Result<Option<Work>, Failure> {
    let work: Work = match (name, arguments) {
        ("start", [directory] | [directory, _]) => {
            let builder = options::builder(directory, arguments.get(1))?;
            messages::install();
            Box::new(|cancellation| nodes::start(builder, cancellation).map(Answer::Node))
        }
        ("stop", [node]) => {
            let node = node.id("node")?;
            Box::new(move |_| nodes::stop(node).map(Answer::from))
        }
        ("ready", [node, seconds]) => {
            let node = node.id("node")?;
            let limit = seconds.seconds()?;
            Box::new(move |cancellation| wait_until_ready(node, limit, cancellation))
        }
        ("health", [node]) => question(node, |node| {
            let health = node.health()?;
            Ok(json!({"healthy": health.is_healthy(), "ready": health.is_ready, "problems": health.problems}))
        })?,
        ("databases", [node]) => question(node, |node| Ok(node.databases()?.into()))?,
        ("delete_database", [node, name]) => {
            let node = node.id("node")?;
            let name = name.text("name")?.to_owned();
            Box::new(move |_| Ok(nodes::get(node)?.delete_database(&name).map(|()| true.into())?))
        }
        ("members", [node]) => question(node, |node| Ok(node.members()?.iter().map(member).collect()))?,
        ("leader", [node]) => question(node, |node| Ok(node.leader()?.as_ref().map(member).into()))?,
        _ => return Ok(None),
    };
    Ok(Some(work))
}

fn usage(name: &str, count: usize) -> Failure {
    let parameters = FUNCTIONS.iter().find(|it| it.0 == name).map_or("", |it| it.1);
    Failure::Misuse(format!("expected dqlite_{name}({parameters}), found {count} arguments"))
}

fn question(node: &Argument, ask: fn(&Node) -> Result<Value, Error>) -> Result<Work, Failure> {
    let node = node.id("node")?;
    Ok(Box::new(move |_| Ok(ask(&*nodes::get(node)?)?.into())))
}

fn wait_until_ready(id: i64, limit: Duration, cancellation: &Cancellation) -> Result<Answer, Failure> {
    let begun = Instant::now();
    while !cancellation.is_cancelled() {
        let Some(reason) = nodes::get(id)?.unready_after(READY_STEP.min(limit))? else {
            let ready = Instant::now();
            while !cancellation.is_cancelled()
                && nodes::get(id)?.pause_for_archive(ready, limit.saturating_sub(begun.elapsed()))
            {
            }
            return Ok(true.into());
        };
        if begun.elapsed() >= limit {
            let text = format!("the node is not ready after {limit:?}: {reason}");
            return Err(Failure::Node(ErrorKind::TimedOut, text));
        }
    }
    Err(Failure::Node(ErrorKind::Cancelled, "the wait was cancelled".to_owned()))
}

/// The ID is text, since JavaScript would round a number.
fn member(member: &Member) -> Value {
    let role = match member.role {
        Role::Voter => "voter",
        Role::StandBy => "stand-by",
        _ => "spare",
    };
    json!({"id": member.id.to_string(), "address": member.address, "role": role})
}
