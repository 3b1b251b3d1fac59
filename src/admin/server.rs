//! Managed server (`dqlite_server_*`): a node with its identity and its list of servers in two files. So it
//! can be started again with only its directory. `cluster` finds the other servers and refreshes the list.

use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::config::answer_timeout;
use super::member::{self, Member};
use super::node::Node;
use super::node_id;
use super::server_files::{NODE_STORE, SERVER_INFO, ServerInfo, decode_store, read_or_create, replace};
use crate::base::{NodeId, Role, ids::BOOTSTRAP_IDS};
use crate::format::names::METADATA;
use crate::runtime::cluster::client::Client;
use crate::runtime::cluster::describe::{DescribeClient, Known};
use crate::runtime::event_loop::WriteGate;
use crate::runtime::logging;
use crate::runtime::net::connector::Connector;
use crate::runtime::node::NodeOptions;
use crate::runtime::os::threads::DIAL_TIMEOUT;
use crate::runtime::os::with_signals_blocked;
use crate::runtime::settings::{SettingValues, Settings};

mod cluster;
mod loading;
mod own_cluster;

pub use cluster::RoleTargets;
use cluster::{Cluster, Refresh, join};
use loading::LoadingNotices;
use own_cluster::OwnCluster;

/// Time limit for finding the cluster, at start and at each refresh.
const BUDGET: Duration = Duration::from_secs(5);

/// A server, started or not.
pub struct ManagedServer {
    directory: PathBuf,
    address: Option<Vec<u8>>,
    bind_address: Option<Vec<u8>>,
    auto_bootstrap: bool,
    auto_join: Vec<Vec<u8>>,
    connector: Connector,
    settings: SettingValues,
    snapshot_compression: bool,
    /// Wanted numbers of voters and stand-bys, if this server manages roles.
    role_targets: Option<RoleTargets>,
    /// The ID and the cluster members of a node that another program ran in this directory.
    taken_over: Option<(NodeId, Vec<Member>)>,
    /// The program's reason why the server is not ready.
    not_ready: Option<String>,
    on_loaded: fn(),
    id: NodeId,
    started: Option<Started>,
}

struct Started {
    node: Node,
    refresh: Refresh,
}

impl ManagedServer {
    /// A server with its files in the directory `path`, which is not accessed yet.
    pub fn new(path: &[u8]) -> Self {
        Self {
            directory: PathBuf::from(OsStr::from_bytes(path)),
            address: None,
            bind_address: None,
            auto_bootstrap: false,
            auto_join: Vec::new(),
            connector: Connector::default(),
            settings: SettingValues::default(),
            snapshot_compression: true,
            role_targets: None,
            taken_over: None,
            not_ready: None,
            on_loaded: || {},
            id: NodeId(0),
            started: None,
        }
    }

    /// Sets the address under which others reach this server.
    pub fn set_address(&mut self, address: &[u8]) {
        self.address = Some(address.to_vec());
    }

    /// Sets the address to listen on, if it differs.
    pub fn set_bind_address(&mut self, address: &[u8]) {
        self.bind_address = Some(address.to_vec());
    }

    /// Sets whether the first start creates a new cluster.
    pub fn set_auto_bootstrap(&mut self, on: bool) {
        self.auto_bootstrap = on;
    }

    /// Adds addresses of servers whose cluster to join.
    pub fn add_auto_join(&mut self, addresses: &[&[u8]]) {
        self.auto_join.extend(addresses.iter().map(|address| address.to_vec()));
    }

    /// Sets the connector to all servers, including this one; `None` is the default one.
    pub fn set_connector(&mut self, connector: Option<Connector>) {
        self.connector = connector.unwrap_or_default();
    }

    /// Sets values that override the corresponding environment variables.
    pub fn set_settings(&mut self, settings: SettingValues) {
        self.settings = settings;
    }

    /// Sets whether snapshots are compressed, from the next start on.
    pub fn set_snapshot_compression(&mut self, enabled: bool) {
        self.snapshot_compression = enabled;
    }

    /// Makes the server manage the roles of all servers whenever it leads, and ask for a role when it joins.
    /// Once it was removed from its cluster it does not join again.
    pub fn set_role_targets(&mut self, targets: RoleTargets) {
        self.role_targets = Some(targets);
    }

    /// Sets a function that a start calls once it has loaded the directory, and before it serves any client. The start
    /// then still looks for the cluster.
    pub fn set_on_loaded(&mut self, call: fn()) {
        self.on_loaded = call;
    }

    /// Makes the readiness check fail with this reason, now and after later starts, until it is withdrawn with `None`.
    pub fn set_not_ready(&mut self, reason: Option<String>) {
        if let Some(started) = &self.started {
            started.node.set_not_ready(reason.clone());
        }
        self.not_ready = reason;
    }

    /// Makes the first start continue the node that another program ran in the directory.
    ///
    /// # Errors
    /// The reason why `members` cannot be its cluster.
    pub fn take_over(&mut self, id: NodeId, members: Vec<Member>) -> Result<(), String> {
        member::check(&members)?;
        if !members.iter().any(|member| member.id == id) {
            return Err(format!("servers: expected node {id} among them"));
        }
        self.taken_over = Some((id, members));
        Ok(())
    }

    /// The node's id; 0 before the first start.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Starts the node and finds its cluster.
    ///
    /// # Errors
    /// The reason, which the C API keeps for `dqlite_server_errmsg`.
    pub fn start(&mut self) -> Result<(), ServerError> {
        if self.started.is_some() {
            return Err("expected a stopped server, found a started one".to_owned().into());
        }
        if self.auto_bootstrap && !self.auto_join.is_empty() {
            return Err("expected either auto-bootstrap or servers to join, found both".to_owned().into());
        }
        let period = Settings::with_environment(&self.settings)?.server_refresh;
        let lost = fs::metadata(self.directory.join(SERVER_INFO)).is_ok_and(|found| found.len() == 0);
        let read = |name| read_or_create(&self.directory, name).map_err(|error| format!("{name}: {error}"));
        let info = read(SERVER_INFO)?;
        let store = read(NODE_STORE)?;
        let info = ServerInfo::decode(&info).map_err(|error| error.to_string())?;
        let store = decode_store(&store).map_err(|error| error.to_string())?;
        let has_list = store.is_some();
        if info.is_none() && store.is_some() {
            return Err(format!("{NODE_STORE}: expected no servers without {SERVER_INFO}, found some").into());
        }
        let (info, store) = match &self.taken_over {
            // An earlier start may have failed between writing the two files.
            Some((id, members))
                if (store.is_none() || self.moves(members, info.as_ref()))
                    && info.as_ref().is_none_or(|info| info.id == *id) =>
            {
                (Some(known(*id, members)?), Some(members.clone()))
            }
            _ => (info, store),
        };
        if store.is_none() {
            self.connector.look_up(&self.auto_join);
        }
        let new = info.is_none();
        let mut info = info.map_or_else(|| self.new_info(), Ok)?;
        if new && lost && !self.auto_bootstrap {
            info.id = self.known_as(&info.address)?.unwrap_or(info.id);
        }
        self.id = info.id;
        // The search for the cluster would fail too, but only after the node has run and changed its log.
        let knows_nobody = store.as_ref().is_none_or(Vec::is_empty) && self.auto_join.is_empty();
        if !new && knows_nobody && !BOOTSTRAP_IDS.contains(&info.id) {
            let ServerInfo { address, id } = info;
            return Err(format!(
                "expected a server to ask, found none: {NODE_STORE} is empty. Give a member to join, or for an only \
                 member write the four lines v1, {address}, {id} and voter into it"
            ).into());
        }
        // Check this before the node starts: the leader of another cluster may send to this address, which
        // stores its term.
        let was_empty = !METADATA.iter().any(|name| self.directory.join(name).exists());
        let describe = DescribeClient::new(self.connector.clone());
        let mut node = self.load(&describe, &info, store.as_deref().unwrap_or_default())?;
        let describe =
            self.own_cluster(describe, &node, &info, store.clone().unwrap_or_default(), was_empty)?;
        let found = self.find_cluster(&describe, &info, new, has_list, store.unwrap_or_default()).and_then(
            |(client, members)| {
                let mut cluster = Cluster::new(self.directory.clone(), describe.clone(), client, members);
                cluster.share_list(node.leader_list());
                cluster.set_fallback(&self.auto_join, &info);
                match cluster.save() {
                    // The old list is enough to find the cluster, and the next refresh tries again.
                    Err(text) if has_list => log::info!("the list of servers was not written: {text}"),
                    saved => saved?,
                }
                // A server that never votes asks for no vote.
                let claimed = |all: RoleTargets| {
                    if node.never_votes() { RoleTargets { voters: 0, ..all } } else { all }
                };
                Refresh::start(cluster, info.id, period, self.role_targets.map(claimed))
                    .map_err(|error| format!("refresh thread: {error}").into())
            },
        );
        match found {
            Ok(refresh) => {
                self.started = Some(Started { node, refresh });
                Ok(())
            }
            Err(text) => {
                describe.stop(DIAL_TIMEOUT);
                // The start has failed already; the result of the stop does not matter.
                let _ = node.stop();
                Err(text)
            }
        }
    }

    /// Like [`Self::start`], but logs the error text, and the threads take no signals.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_logged(&mut self) -> Result<(), ServerError> {
        // Errors before the node is created must be logged as well.
        logging::install_from_environment();
        with_signals_blocked(|| self.start()).inspect_err(|text| {
            logging::log_refusal(format_args!("server '{}': {text}", self.directory.display()));
        })
    }

    /// Whether the program has made the server its cluster's only member, at a new address.
    fn moves(&self, members: &[Member], info: Option<&ServerInfo>) -> bool {
        let [only] = members else { return false };
        self.address.as_ref() == Some(&only.address)
            && info.is_some_and(|it| it.address.as_bytes() != only.address)
    }

    /// Restricts the client's search to the leader of this node's cluster.
    fn own_cluster(
        &self,
        describe: DescribeClient,
        node: &Node,
        info: &ServerInfo,
        store: Vec<Member>,
        was_empty: bool,
    ) -> Result<DescribeClient, String> {
        let own = Member { id: info.id, address: info.address.clone().into_bytes(), role: Role::Voter };
        let identity = node.identity().map_err(|failure| failure.to_string())?;
        let cluster = OwnCluster::new(self.directory.clone(), own, store, was_empty, identity);
        let filter = Arc::new(move |leader: &mut Client, budget: &_| cluster.is_led_by(leader, budget));
        Ok(describe.with_leader_filter(filter))
    }

    /// Identity of a server that was never started.
    fn new_info(&self) -> Result<ServerInfo, String> {
        let address = self.address.as_deref().ok_or("expected an address, but none was set")?;
        let id = if self.auto_bootstrap { BOOTSTRAP_IDS[1] } else { node_id::generate_now(address) };
        let address = String::from_utf8(address.to_vec()).ok().filter(|address| !address.contains('\n'));
        Ok(ServerInfo { address: address.ok_or("expected an address of one line of UTF-8")?, id })
    }

    /// The id that the cluster has for this address. A power failure right after joining may leave the
    /// server's files empty. Then it could neither join again, since its address is taken, nor be found by
    /// the others. If it has lost its votes, too, it must not come back as a voter. Nor may it come back as
    /// the first server, whose id would bootstrap a new cluster in an empty directory.
    ///
    /// # Errors
    /// The cluster cannot be reached. A new id is no fallback: it would be stored permanently, and the
    /// cluster would never admit it.
    fn known_as(&self, address: &str) -> Result<Option<NodeId>, String> {
        let describe = DescribeClient::new(self.connector.clone());
        let budget = describe.budget(BUDGET);
        let leader = describe.find_leader(Known::Some(&self.auto_join), &budget);
        let members =
            leader.and_then(|mut client| client.cluster(&budget).map_err(|error| error.to_string()));
        describe.stop(DIAL_TIMEOUT);
        let has_votes = METADATA.iter().any(|name| self.directory.join(name).exists());
        let may_be_empty =
            |member: &Member| member.role != Role::Voter && !BOOTSTRAP_IDS.contains(&member.id);
        let member = members?.into_iter().find(|member| member.address == address.as_bytes());
        Ok(member.filter(|member| has_votes || may_be_empty(member)).map(|member| member.id))
    }

    /// Starts the node. Meanwhile a server that manages roles tells the leader of these members that it is
    /// alive.
    fn load(
        &self,
        describe: &DescribeClient,
        info: &ServerInfo,
        members: &[Member],
    ) -> Result<Node, ServerError> {
        let others: Vec<_> =
            members.iter().filter(|it| it.id != info.id).map(|it| it.address.clone()).collect();
        let notices = (self.role_targets.is_some() && !others.is_empty()).then(|| {
            LoadingNotices::start(describe.for_subtask(), info.id, [others, self.auto_join.clone()].concat())
        });
        let started = self.start_node(info);
        drop(notices);
        Ok(started.inspect_err(|_| describe.stop(DIAL_TIMEOUT))?)
    }

    fn start_node(&self, info: &ServerInfo) -> Result<Node, String> {
        let address = info.address.as_bytes();
        let (mut node, failure) = Node::create_with(
            info.id,
            Some(address),
            Some(self.directory.as_os_str().as_bytes()),
            &self.settings,
        );
        if let Some(failure) = failure {
            return Err(failure.to_string());
        }
        node.adjust(|config| {
            config.before_serving = store_info;
            config.on_loaded = self.on_loaded;
            config.compression = self.snapshot_compression;
        });
        if let Some(targets) = self.role_targets {
            node.adjust(|config| {
                config.role_management = true;
                config.founds_cluster = true;
                config.target_voters = targets.voters;
                config.target_standbys = targets.standbys;
            });
        }
        let started = node
            .set_connector(Some(self.connector.clone()))
            .and_then(|()| node.bind(self.bind_address.as_deref().unwrap_or(address)).map(drop))
            .and_then(|()| node.start());
        started.map_err(|failure| failure.to_string())?;
        node.set_not_ready(self.not_ready.clone());
        Ok(node)
    }

    /// Connects to the leader, joins its cluster if necessary, and gets the list of servers.
    ///
    /// A server that comes back to its cluster starts even without a leader: it may be the one that is
    /// missing for a majority. C needs a leader, so a cluster that was stopped as a whole does not come back
    /// unless its servers are started repeatedly.
    ///
    /// `has_list`: whether `store` is from an earlier start of this server, not from the program that ran the
    /// node.
    fn find_cluster(
        &self,
        describe: &DescribeClient,
        info: &ServerInfo,
        new: bool,
        has_list: bool,
        store: Vec<Member>,
    ) -> Result<(Option<Client>, Vec<Member>), ServerError> {
        // Only a new server needs the leader to start, so only it gets more time on a slow link.
        let latency =
            Settings::with_environment(&self.settings)?.network_latency_ms.filter(|_| store.is_empty());
        let budget =
            describe.budget(BUDGET.max(answer_timeout(Duration::from_millis(latency.unwrap_or(0).into()))));
        let own = || Member { id: info.id, address: info.address.clone().into_bytes(), role: Role::Voter };
        if new && self.auto_bootstrap {
            let client = Client::connect(&self.connector, &info.address, &budget)?;
            return Ok((Some(client), vec![own()]));
        }
        let mut addresses: Vec<_> = store.iter().map(|member| member.address.clone()).collect();
        if addresses.is_empty() {
            addresses.clone_from(&self.auto_join);
        }
        let has_moved = store.iter().any(|member| member.id == info.id && member.address != own().address);
        if has_moved || (store.is_empty() && BOOTSTRAP_IDS.contains(&info.id)) {
            // The start that moved the server, or created the cluster, did not get as far as writing the list
            // of servers.
            addresses.push(own().address);
        }
        // A former member does not join again: if it was removed meanwhile, that would restore its vote. The
        // refresh thread notices the removal.
        let was_member = self.role_targets.is_some() && has_list && !store.is_empty();
        let known = if store.is_empty() { Known::Some(&addresses) } else { Known::All(&addresses) };
        match join(describe, known, (!was_member).then(own).as_ref(), &budget) {
            Ok((client, members)) => Ok((Some(client), members)),
            Err(text) if store.iter().any(|member| member.id == info.id) => {
                log::warn!("server {}: the cluster was not found yet: {text}", info.id);
                Ok((None, store))
            }
            Err(text) => Err(text),
        }
    }

    /// Transfers leadership and the vote to other servers.
    ///
    /// # Errors
    /// No server can take over, or this one does not run.
    pub fn handover(&mut self) -> Result<(), String> {
        let node = &self.running("handover")?.node;
        let handed_over = with_signals_blocked(|| node.handover());
        handed_over.map_err(|_| "handover: no other server can take over".to_owned())
    }

    /// Lets programs in other containers connect, if one has asked for that.
    pub fn offer_socket_file(&self) {
        if let Some(started) = &self.started {
            started.node.offer_socket_file();
        }
    }

    /// The databases of a server that runs, for readers in this process. Blocks briefly.
    pub fn local_replica(&self) -> Option<Arc<super::LocalReplica>> {
        self.started.as_ref()?.node.local_replica()
    }

    /// A handle that ends this server's writes ahead of its stop.
    pub fn write_gate(&self) -> WriteGate {
        self.started.as_ref().map(|started| started.node.write_gate()).unwrap_or_default()
    }

    /// Checks that the server still serves its cluster. Blocks briefly.
    ///
    /// # Errors
    /// The server does not run, has failed, or was removed from its cluster.
    pub fn check(&self) -> Result<(), ServerError> {
        let Started { node, refresh } = self.running("check")?;
        node.check().map_err(|failure| format!("the node gave up: {failure}"))?;
        if refresh.is_removed() {
            let text = format!("server {} was removed from its cluster", self.id);
            return Err(ServerError { kind: ServerErrorKind::Removed, text });
        }
        Ok(())
    }

    fn running(&self, call: &str) -> Result<&Started, String> {
        self.started.as_ref().ok_or_else(|| {
            let text = format!("{call}: expected a running server");
            logging::log_refusal(format_args!("server '{}': {text}", self.directory.display()));
            text
        })
    }

    /// Stops the server.
    ///
    /// # Errors
    /// The server does not run, or the node had failed.
    pub fn stop(&mut self) -> Result<(), String> {
        self.running("stop")?;
        let Some(Started { mut node, refresh }) = self.started.take() else { return Ok(()) };
        refresh.stop();
        node.stop().map_err(|_| "stop: the node had failed before, see the log".to_owned())
    }
}

/// Stores the server's identity. Without it the directory counts as empty, so no write may be acknowledged earlier.
fn store_info(node: &NodeOptions) -> Result<(), String> {
    let info = ServerInfo { address: node.address.clone(), id: node.id };
    replace(&node.directory, SERVER_INFO, &info.encode()).map_err(|error| format!("{SERVER_INFO}: {error}"))
}

/// Identity of a node that another program ran.
fn known(id: NodeId, members: &[Member]) -> Result<ServerInfo, String> {
    let own = members.iter().find(|member| member.id == id);
    let address = own.and_then(|own| String::from_utf8(own.address.clone()).ok());
    let address = address.filter(|address| !address.contains('\n'));
    Ok(ServerInfo { address: address.ok_or("expected an address of one line of UTF-8")?, id })
}

impl Drop for ManagedServer {
    fn drop(&mut self) {
        if self.started.is_some() {
            // There is no caller for the result.
            let _ = self.stop();
        }
    }
}

/// The kind of a failure. The numbers are those of `dqlite_server_errcode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerErrorKind {
    Failed = 1,
    /// The leader was found, but did not add the server.
    NotAdded = 2,
    /// The server was removed from its cluster.
    Removed = 3,
}

/// A failure of a managed server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError {
    pub kind: ServerErrorKind,
    pub text: String,
}

impl From<String> for ServerError {
    fn from(text: String) -> Self {
        Self { kind: ServerErrorKind::Failed, text }
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ServerError {}

#[cfg(test)]
mod tests;
