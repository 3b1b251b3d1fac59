//! Cluster of a managed server, seen as a client: finds the leader, joins, and refreshes the list of servers.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::{BUDGET, Member, ServerError, ServerErrorKind};
use crate::admin::server_files::{NODE_STORE, ServerInfo, encode_store, replace};
use crate::base::{NodeId, Role};
use crate::codec::client::code;
use crate::codec::client::report::item;
use crate::runtime::cluster::client::{AskError, Budget, Client};
use crate::runtime::cluster::describe::{DescribeClient, Known};
use crate::runtime::metrics::health::LeaderList;
use crate::runtime::os::threads::{self, DIAL_TIMEOUT};

/// Delay before the next request to a leader that is busy with another change.
const RETRY: Duration = Duration::from_millis(20);

/// Timeout for a request to the leader of the last refresh. After it, a new search for the leader begins.
const KEPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for which a refresh seeks the leader among the voters alone. All members search after a change of leader, and if
/// each asked all others at once, the handshakes of a large cluster could starve its voters.
const VOTERS_BUDGET: Duration = Duration::from_secs(2);

/// Time limit for the search through the servers to join. The known members are not asked meanwhile.
const FALLBACK_BUDGET: Duration = Duration::from_secs(2);

/// Time between two refreshes while the server's readiness depends on the next one.
const REPLACEMENT_PERIOD: Duration = Duration::from_millis(500);

/// Time limit for a promotion, which includes replicating all data to the server.
const PROMOTION_BUDGET: Duration = Duration::from_secs(60);

/// Time limit for a leader to add a server. That takes a commit, after those of other servers that join.
const ADD_BUDGET: Duration = Duration::from_secs(60);

/// Time between two checks that a leader which is slow to add a server still leads.
const LEADER_CHECK_PERIOD: Duration = Duration::from_secs(2);

/// Number of consecutive member lists without this server after which it counts as removed. One is not
/// enough: a leader that was cut off may send an old list, until it steps down.
const MISSED_MAX: u32 = 2;

/// Connects to the leader, adds `own`, if given, to its cluster if necessary, and gets the list of servers.
/// Transient errors are retried as long as the budget lasts, since after each start there is no leader for a
/// moment. Once a leader is found, it and its successors get [`ADD_BUDGET`] to add the server.
pub fn join(
    describe: &DescribeClient,
    known: Known<'_>,
    own: Option<&Member>,
    budget: &Budget,
) -> Result<(Client, Vec<Member>), ServerError> {
    let not_added = |why: String| ServerError {
        kind: ServerErrorKind::NotAdded,
        text: format!("joining the cluster: {why}"),
    };
    let (Known::All(given) | Known::Some(given)) = known;
    let mut client = describe.find_leader(known, budget)?;
    let adding = describe.budget(ADD_BUDGET);
    let mut voters = Vec::new();
    loop {
        let (is_busy, text) = match try_join(describe, &mut client, own, &mut voters, budget, &adding) {
            Ok(members) => return Ok((client, members)),
            Err(error) if !error.is_transient() => return Err(not_added(error.to_string())),
            Err(AskError::Refused { code, text }) => (code == code::BUSY, text),
            // The server may have been added anyway. The next attempt finds out.
            Err(AskError::Broken(text)) => (false, text),
        };
        client = if is_busy || voters.is_empty() {
            wait(budget).ok_or_else(|| not_added(text))?;
            describe.find_leader(known, budget)?
        } else {
            wait(&adding).ok_or_else(|| not_added(text))?;
            // The lost leader may be the only server that was given.
            let all: BTreeSet<_> = given.iter().chain(&voters).cloned().collect();
            describe.find_leader(Known::All(&Vec::from_iter(all)), &adding)?
        };
    }
}

/// Sets `voters` to the addresses of the voters before it asks the leader to add the server.
fn try_join(
    describe: &DescribeClient,
    client: &mut Client,
    own: Option<&Member>,
    voters: &mut Vec<Vec<u8>>,
    budget: &Budget,
    adding: &Budget,
) -> Result<Vec<Member>, AskError> {
    let members = client.cluster(&describe.budget(BUDGET))?;
    let Some(own) = own.filter(|own| members.iter().all(|it| it.id != own.id)) else { return Ok(members) };
    *voters = members.into_iter().filter(|it| it.role == Role::Voter).map(|it| it.address).collect();
    let find_leader = || describe.find_leader(Known::All(voters), &budget.renewed()).ok();
    loop {
        match add(client, own, find_leader, budget, adding) {
            Ok(Addition::Done) => break,
            Ok(Addition::OtherLeader(leader)) => {
                *client = leader;
                if client.cluster(&budget.renewed())?.iter().any(|it| it.id == own.id) {
                    break;
                }
            }
            Err(error) => {
                // While the budget lasts, the caller tries again.
                if budget.left().is_some_and(|left| left > RETRY)
                    || !awaits_commit(client, &error, &budget.renewed())
                {
                    return Err(error);
                }
                wait(adding).ok_or(error)?;
            }
        }
    }
    // A new cluster may get its identity only with this entry, and the filter reports it to the local node.
    describe.is_wanted(client, &budget.renewed())?;
    client.cluster(&budget.renewed())
}

enum Addition {
    Done,
    /// The request is unanswered, and this server leads now.
    OtherLeader(Client),
}

/// Asks the leader to add a server. After `budget`, searches tell a slow commit from a leader that was replaced.
fn add(
    leader: &mut Client,
    own: &Member,
    find_leader: impl Fn() -> Option<Client>,
    budget: &Budget,
    adding: &Budget,
) -> Result<Addition, AskError> {
    let mut period = adding.at_most(budget.left().unwrap_or_default().max(LEADER_CHECK_PERIOD));
    let mut answer = leader.add(own.id, &own.address, &period);
    while matches!(answer, Err(AskError::Broken(_))) && period.left().is_none() && adding.left().is_some() {
        if let Some(found) = find_leader().filter(|found| found.address() != leader.address()) {
            return Ok(Addition::OtherLeader(found));
        }
        period = adding.at_most(LEADER_CHECK_PERIOD);
        answer = leader.await_change(&period);
    }
    answer.map(|()| Addition::Done)
}

/// Whether the leader has refused a change only until another one is committed. A catch-up may take any time, and a C
/// leader does not report one.
fn awaits_commit(leader: &mut Client, error: &AskError, budget: &Budget) -> bool {
    matches!(error, AskError::Refused { code: code::BUSY, .. })
        && leader.node_report(budget).is_ok_and(|report| {
            report.get(item::RELEASE).is_some()
                && report.get(item::CATCHING_UP).unwrap_or_default().is_empty()
        })
}

/// Waits for a moment, if there is time.
fn wait(budget: &Budget) -> Option<()> {
    budget.left().filter(|left| *left > RETRY)?;
    std::thread::park_timeout(RETRY);
    Some(())
}

/// The last known list of servers, and the connection to refresh it.
pub struct Cluster {
    directory: PathBuf,
    describe: DescribeClient,
    client: Option<Client>,
    members: Vec<Member>,
    /// Whether the file has this list.
    saved: bool,
    shared: LeaderList,
    /// Whether this server replaces a voter, by the last answer of a leader.
    is_replacement: bool,
    /// The addresses of the servers to join, and this server's identity.
    fallback: Option<(Vec<Vec<u8>>, ServerInfo)>,
}

impl Cluster {
    /// The cluster of the server in `directory`.
    pub fn new(
        directory: PathBuf,
        describe: DescribeClient,
        client: Option<Client>,
        members: Vec<Member>,
    ) -> Self {
        Self {
            directory,
            describe,
            client,
            members,
            saved: false,
            shared: LeaderList::default(),
            is_replacement: false,
            fallback: None,
        }
    }

    /// Keeps `list` up to date from now on.
    pub fn share_list(&mut self, list: LeaderList) {
        self.shared = list;
    }

    /// Sets the servers to ask when the leader cannot be found through any known member: all may have been
    /// replaced while `own` was down.
    pub fn set_fallback(&mut self, servers: &[Vec<u8>], own: &ServerInfo) {
        self.fallback = Some((servers.to_vec(), own.clone()));
    }

    /// Only voters know the leader, so they come first. But all votes may have moved since the last list.
    fn find_through_members(&self) -> Result<Client, String> {
        let address = |member: &Member| member.address.clone();
        let all: Vec<_> = self.members.iter().map(address).collect();
        let voters: Vec<_> = self.members.iter().filter(|it| it.role == Role::Voter).map(address).collect();
        if voters.len() < all.len()
            && let Ok(leader) =
                self.describe.find_leader(Known::All(&voters), &self.describe.budget(VOTERS_BUDGET))
        {
            return Ok(leader);
        }
        self.describe.find_leader(Known::All(&all), &self.describe.budget(BUDGET))
    }

    /// The leader counts only if it lists this server at its address. A renumbered copy of a cluster has the identity of
    /// the original, and may still name its servers.
    fn find_through_fallback(&self) -> Option<Client> {
        let (servers, own) = self.fallback.as_ref()?;
        let budget = self.describe.budget(FALLBACK_BUDGET);
        let own = own.clone();
        let describe = self.describe.clone();
        let is_wanted = move |leader: &mut Client, budget: &Budget| {
            let is_own = |it: &Member| it.id == own.id && it.address == own.address.as_bytes();
            Ok(leader.cluster(budget)?.iter().any(is_own) && describe.is_wanted(leader, budget)?)
        };
        self.describe
            .clone()
            .with_leader_filter(Arc::new(is_wanted))
            .find_leader(Known::Some(servers), &budget)
            .ok()
    }

    /// Shares the leader's answers with the health checks, and returns whether the leader manages roles.
    /// `self.client` is set only if the last attempt reached the leader.
    fn publish(&mut self, own: NodeId) -> bool {
        let budget = self.describe.budget(BUDGET);
        let report = self.client.as_mut().and_then(|client| client.node_report(&budget).ok());
        // Drop the connection after a failure: a late response would be mistaken for that of the next
        // request.
        if report.is_none() {
            self.client = None;
        }
        let members = self.members.iter().map(|it| (it.id, it.role)).collect();
        let answer = report.map(|report| (members, report));
        let Some(listed) = self.shared.set(own, self.is_replacement, answer) else { return false };
        self.is_replacement = listed.is_replacement;
        let manages_roles = listed.targets.is_some();
        // If the leader cannot dial this spare, the announcement is its only sign of life.
        self.client.take_if(|client| manages_roles && client.announce(own, &budget).is_err());
        manages_roles
    }

    /// Writes the list of servers to its file, unless the file is up to date.
    pub fn save(&mut self) -> Result<(), String> {
        if !self.saved {
            replace(&self.directory, NODE_STORE, &encode_store(&self.members))
                .map_err(|error| format!("{NODE_STORE}: {error}"))?;
            self.saved = true;
        }
        Ok(())
    }

    /// Requests the list of servers, and writes it to its file if the file differs.
    pub fn refresh(&mut self) -> Result<(), String> {
        let budget = self.describe.budget(BUDGET);
        let soon = self.describe.budget(KEPT_TIMEOUT);
        // The node of the last connection may have lost leadership, or be cut off; only the leader's list
        // counts.
        let kept = self.client.take().and_then(|mut client| {
            let leader = client.leader(&soon).ok().flatten()?;
            // A leader may get its identity after this connection was made.
            (leader.1 == client.address() && self.describe.is_wanted(&mut client, &budget).ok()?)
                .then_some(client)
        });
        let mut client = match kept {
            Some(client) => client,
            None => self.find_through_members().or_else(|text| self.find_through_fallback().ok_or(text))?,
        };
        let members = client.cluster(&self.describe.budget(BUDGET)).map_err(|error| error.to_string())?;
        self.client = Some(client);
        let stored = std::fs::read(self.directory.join(NODE_STORE));
        let is_damaged = stored.is_ok_and(|bytes| bytes != encode_store(&self.members).as_bytes());
        self.saved &= members == self.members && !is_damaged;
        self.members = members;
        if let Err(text) = self.save() {
            // The next refresh tries again. A list without this server still counts towards its removal.
            log::info!("the list of servers was not written: {text}");
        }
        Ok(())
    }

    /// Asks the leader for the role that this server would get from role management: the leader's program may
    /// look at roles only every now and then.
    fn claim_role(&mut self, own: NodeId, targets: RoleTargets, is_managed: bool) -> Result<(), String> {
        let Some(role) = wanted_role(&self.members, own, targets, is_managed) else { return Ok(()) };
        let client = self.client.as_mut().ok_or("the leader was not found yet")?;
        let budget = self.describe.budget(PROMOTION_BUDGET);
        client.assign(own, role, &budget).map_err(|error| error.to_string())
    }
}

/// Wanted numbers of voters and stand-bys.
#[derive(Clone, Copy, Debug)]
pub struct RoleTargets {
    pub voters: i32,
    pub standbys: i32,
}

/// The role that a spare should request: voter if there are too few, otherwise stand-by if there are too few.
/// A leader that manages roles is not asked for the stand-by role: it may have made the server a voter
/// meanwhile, which the request would undo.
pub(super) fn wanted_role(
    members: &[Member],
    own: NodeId,
    targets: RoleTargets,
    is_managed: bool,
) -> Option<Role> {
    members.iter().find(|member| member.id == own).filter(|member| member.role == Role::Spare)?;
    let missing = |role, wanted: i32| {
        let there = members.iter().filter(|member| member.role == role).count();
        usize::try_from(wanted).is_ok_and(|wanted| there < wanted).then_some(role)
    };
    match missing(Role::Voter, targets.voters) {
        None if !is_managed => missing(Role::StandBy, targets.standbys),
        role => role,
    }
}

/// The thread that refreshes the list of servers.
pub struct Refresh {
    /// Set when the leader's list lacks this server.
    removed: Arc<AtomicBool>,
    /// Dropping this wakes and ends the thread.
    wake: Sender<()>,
    describe: DescribeClient,
    thread: JoinHandle<()>,
}

impl Refresh {
    /// Starts the thread, with one refresh per `period`. If `targets` are given it asks for a role first, and after
    /// each refresh until it needs none.
    pub fn start(
        mut cluster: Cluster,
        own: NodeId,
        period: Duration,
        targets: Option<RoleTargets>,
    ) -> std::io::Result<Self> {
        let (wake, woken): (Sender<()>, Receiver<()>) = channel();
        let describe = cluster.describe.clone();
        let removed = Arc::<AtomicBool>::default();
        let report = Arc::clone(&removed);
        let thread = threads::start("dqlite-refresh", move || {
            let mut missed = 0;
            let mut wanted = targets;
            loop {
                let is_managed = cluster.publish(own);
                match wanted.map(|targets| cluster.claim_role(own, targets, is_managed)) {
                    Some(Err(text)) => log::info!("server {own} waits for a role: {text}"),
                    Some(Ok(())) | None => wanted = None,
                }
                let period = if cluster.is_replacement { period.min(REPLACEMENT_PERIOD) } else { period };
                if woken.recv_timeout(period) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                match cluster.refresh() {
                    Ok(()) if cluster.members.iter().any(|member| member.id == own) => missed = 0,
                    Ok(()) => missed += 1,
                    Err(text) => log::info!("the list of servers was not refreshed: {text}"),
                }
                report.store(missed >= MISSED_MAX, Ordering::Release);
            }
        })?;
        Ok(Self { removed, wake, describe, thread })
    }

    /// Whether this server was removed from its cluster.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// Ends the thread and waits for it, even during a request.
    pub fn stop(self) {
        self.describe.cancel();
        drop(self.wake);
        if self.thread.join().is_err() {
            log::error!("internal error: the refresh thread panicked");
        }
        self.describe.stop(DIAL_TIMEOUT);
    }
}
