//! Uses the API that programs may rely on. A change that breaks this file needs an upgrade step in the changelog.

use std::{fmt::Debug, hash::Hash, path::Path, path::PathBuf, time::Duration};

use dqlite_embed::{Builder, Cancellation, Error, ErrorKind, Health, Member, Node, Outcome, Role};

pub fn calls(time: Duration) -> Result<(), Error> {
    let cancellation: Cancellation = Cancellation::new();
    let _: ((), bool) = (Cancellation::cancel(&Default::default()), Cancellation::is_cancelled(&cancellation));
    let mut it: Builder = Node::builder("data");
    let _ = (Node::builder(Path::new("data")), Node::builder(PathBuf::new()), Node::builder(String::new()));
    it = Builder::address(it, "a:1").address(String::new());
    it = Builder::bind(it, "a:1").bind(String::new());
    it = Builder::peers(it, ["a:1"]).peers(vec![String::new()]).peers("a:1,b:1".split(','));
    it = Builder::tls(it, "1.crt", "1.key").tls(PathBuf::new(), String::new());
    it = Builder::ca(it, "ca.crt").ca(PathBuf::new());
    it = Builder::archive(it, "store").archive(String::new());
    it = Builder::config(it, "node.toml").config(PathBuf::new());
    it = Builder::option(it, "memory", "1G").option("voters", 3).option("insecure", true);
    it = Builder::timeout(it, time);
    it = Builder::cancellation(it, &cancellation);
    let node: Node = Builder::start(it)?;
    let _: [PathBuf; 2] = [Node::database(&node, "app")?, Node::database_with(&node, "app", "stale=5s")?];
    let _: ((), bool) = (Node::wait_until_ready(&node, time)?, Node::is_attached(&node));
    let health: Health = Node::health(&node)?;
    let _: (bool, bool, Vec<String>) = (Health::is_healthy(&health), health.is_ready, health.problems);
    let _: Vec<Member> = Node::members(&node)?;
    let _: Option<(u64, String, Role)> = Node::leader(&node)?.map(|it: Member| (it.id, it.address, it.role));
    Node::stop(node)
}

pub fn values(error: Error, code: i32) -> Box<dyn std::error::Error + Send + Sync> {
    let _ = [Role::Voter, Role::StandBy, Role::Spare];
    let _ = [Error::kind(&error), ErrorKind::InvalidOption, ErrorKind::InvalidName, ErrorKind::Directory, ErrorKind::Listen];
    let _ = [ErrorKind::Removed, ErrorKind::TimedOut, ErrorKind::Cancelled, ErrorKind::Unavailable, ErrorKind::Failed];
    match Outcome::of(code) {
        Outcome::Retry | Outcome::MayHaveCommitted | Outcome::Failed => error.into(),
        _ => "a later outcome".into(),
    }
}

pub fn traits() {
    fn shared<T: Debug + Send + Sync + 'static>() {}
    fn cloned<T: Clone>() {}
    fn compared<T: Eq>() {}
    fn key<T: Copy + Hash>() {}
    shared::<(Builder, Cancellation, Error, ErrorKind, Health, Member, Node, Outcome, Role)>();
    cloned::<(Builder, Cancellation, Error, Health, Member)>();
    compared::<(ErrorKind, Health, Member, Outcome, Role)>();
    key::<(ErrorKind, Outcome, Role)>();
}
