//! A node from its start to its end.

use std::fmt::{self, Display, Formatter};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::{Context, anyhow};
use dqlite::admin::server::{RoleTargets, ServerError, ServerErrorKind};
use dqlite::admin::{Connector, ManagedServer, NO_CONNECTION, NodeId, SettingValues};
use dqlite_wire::Role;
use dqlite_wire::tls::now;
use tokio::runtime::Runtime;

use super::archiver::HostedArchiver;
use super::network::accept;
use super::notify::{READY, STOPPING, notify};
use super::peers::PeerWatch;
use super::signals::exit_now;
use super::{FirstStart, Inside, Network, Plan, Start, cluster, report, stopping};
use crate::directory::{Member, REMOVED, Removed};
use crate::files;
use crate::platform;
use crate::terminal::log;

/// How often the library is asked whether it still serves.
const CHECK: Duration = Duration::from_secs(2);

/// The exit status after a second signal, as of a program that it has killed.
const AT_ONCE: i32 = 143;

/// Certificates that expire within this time are reported, in seconds.
const EXPIRES_SOON: i64 = 30 * 24 * 3600;

/// The context of an error with which the library refused to start the node.
#[derive(Debug)]
pub enum NotStarted {
    Failed,
    /// The leader may have added the node, although its answer was lost.
    MayBeMember,
}

impl Display for NotStarted {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Failed => "the node did not start",
            Self::MayBeMember => "the cluster may know the node already, so start it again",
        })
    }
}

/// Reports each certificate once, when it is about to expire.
#[derive(Default)]
struct ExpiryWatch {
    /// The time of expiry that was reported last.
    reported: Option<i64>,
}

impl ExpiryWatch {
    /// Whether to report the certificate that expires at this time. Both are in seconds since 1970.
    fn is_due(&mut self, expires: i64, now: i64) -> bool {
        let soon = expires < now.saturating_add(EXPIRES_SOON);
        soon && self.reported.replace(expires) != Some(expires)
    }
}

pub fn run(mut plan: Plan, values: &SettingValues, listener: TcpListener) -> anyhow::Result<ExitCode> {
    allow_many_connections();
    adopt_targets(&mut plan);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("dqlite-network")
        .enable_all()
        .build()
        .context("cannot start the network thread")?;
    let inside = inside(&plan, &listener)?;
    let own = plan.address.clone();
    let network =
        Arc::new(Network::new(runtime.handle().clone(), plan.identity.clone(), own, inside.clone()));
    match (&plan.identity, inside) {
        (Some(identity), Inside::Private(name)) => {
            let accept = accept(listener, Arc::clone(identity), name);
            runtime.spawn(async move {
                if let Err(error) = accept.await {
                    log::error(format_args!("no connections are accepted: {error}"));
                }
            });
        }
        // The library takes the address itself.
        _ => drop(listener),
    }
    let mut server = loop {
        match start(&plan, values, &network) {
            Err(error) if is_not_added(&error) && cluster::wait_for_catch_up(&plan) => {}
            started => break started?,
        }
    };
    // Not before: the directory may be that of a node that runs.
    let kept = plan.settings.keep(&plan.directory).inspect_err(|error| {
        log::warn(format_args!(
            "the options are not saved yet, so the next start needs them again: {error:#}"
        ));
    });
    super::network::renewal::watch(&network)?;
    let own = || cluster::through_own_network(&network, &plan.address);
    let archiver = plan.archive.as_ref().map(|archive| archive.start(own(), server.id().0)).transpose()?;
    if let Some(location) = plan.ended_archive.clone() {
        super::archiver::forget(own(), location)?;
    }
    let signals = super::signals::forward();
    // Not before: whoever waits for this may send a signal at once.
    log::notice(format_args!("node {} serves at {}", server.id(), plan.address));
    notify(READY);
    let ended = serve(&plan, &network, &mut server, &signals, kept.is_ok());
    notify(STOPPING);
    log::info("the node stops");
    // Before the end, which may not come: the process then ends with this status, too.
    let status = ended.as_ref().map_or_else(report, |()| 0);
    end(&plan, server, archiver, &network, &runtime, &signals, status);
    // A name that is being looked up would keep the process.
    runtime.shutdown_background();
    Ok(ExitCode::from(status))
}

/// A client needs three descriptors with TLS, and the usual limit is 1,024.
fn allow_many_connections() {
    // If the system refuses, fewer clients can connect at a time.
    let _ = platform::raise_descriptor_limit();
}

/// Gives a node that is new to this program its cluster's numbers of voters and stand-bys.
fn adopt_targets(plan: &mut Plan) {
    let cluster = plan.cluster_to_join();
    let options = &mut plan.settings.options;
    if let Start::TakeOver(_, members) = &plan.start {
        let roles = [Role::Voter, Role::StandBy, Role::Spare];
        let role = |member: &Member| roles.get(usize::try_from(member.role).ok()?).copied();
        options.adopt_roles(&members.iter().filter_map(role).collect::<Vec<_>>());
    } else if matches!(plan.start, Start::Join)
        && let Err(error) = options.adopt_from(&cluster)
    {
        log::warn(format_args!("the cluster's --voters and --standbys are not known: {error}"));
    }
}

/// Where the library is to listen: a socket of its own, or the address itself.
fn inside(plan: &Plan, listener: &TcpListener) -> anyhow::Result<Inside> {
    if plan.identity.is_some() {
        return Ok(Inside::Private(platform::private_name(listener.local_addr()?)?));
    }
    let mut place = listener.local_addr()?;
    if place.ip().is_unspecified() {
        place = match place {
            SocketAddr::V4(_) => ([127, 0, 0, 1], place.port()).into(),
            SocketAddr::V6(_) => (std::net::Ipv6Addr::LOCALHOST, place.port()).into(),
        };
    }
    Ok(Inside::Tcp(place.to_string()))
}

/// Returns the server that runs.
fn start(plan: &Plan, values: &SettingValues, network: &Arc<Network>) -> anyhow::Result<ManagedServer> {
    let first = match plan.start {
        Start::NewCluster | Start::Join => Some(FirstStart::begin(&plan.directory)?),
        Start::TakeOver(..) | Start::Again => None,
    };
    if first.is_some() {
        // Before the node joins: after a crash the directory must say how to start it again.
        plan.settings.keep(&plan.directory)?;
    }
    let mut server = ManagedServer::new(plan.directory.as_os_str().as_bytes());
    server.set_settings(values.clone());
    server.set_address(plan.address.as_bytes());
    match network.inside() {
        Inside::Private(name) => server.set_bind_address(format!("@{name}").as_bytes()),
        Inside::Tcp(_) => server.set_bind_address(plan.bind.as_bytes()),
    }
    let (voters, standbys) = plan.settings.options.counts();
    server.set_role_targets(RoleTargets { voters: voters.try_into()?, standbys: standbys.try_into()? });
    PeerWatch::prepare(plan, &mut server);
    match &plan.start {
        Start::NewCluster => server.set_auto_bootstrap(true),
        Start::Join | Start::Again => {
            server.add_auto_join(&plan.settings.join.iter().map(String::as_bytes).collect::<Vec<_>>())
        }
        Start::TakeOver(own, members) => {
            let members = members.iter().map(Member::stored).collect();
            server.take_over(NodeId(own.id), members).map_err(|text| anyhow!("take over: {text}"))?;
        }
    }
    // A dial may outlast its server, and must not keep the network of a start that failed.
    let network = Arc::downgrade(network);
    let connect = move |address: &str| network.upgrade()?.connect(address).ok();
    server.set_connector(Some(Connector::concurrent(move |address| connect(address).ok_or(NO_CONNECTION))));
    match (server.start_logged(), first) {
        (Ok(()), first) => {
            first.into_iter().for_each(FirstStart::keep);
            Ok(server)
        }
        (Err(error), first) => {
            // Before the directory is emptied: the library has it open.
            drop(server);
            // The cluster may have taken the node although the answer was lost.
            if matches!(plan.start, Start::Join) && cluster::knows(plan) != Some(false) {
                first.into_iter().for_each(FirstStart::keep);
                return Err(error).context(NotStarted::MayBeMember);
            }
            Err(error).context(NotStarted::Failed)
        }
    }
}

/// Whether the leader was found, but did not add the node.
fn is_not_added(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ServerError>().is_some_and(|error| error.kind == ServerErrorKind::NotAdded)
}

/// Returns at the first signal, or fails when the node cannot go on. `kept`: whether the directory has the options.
fn serve(
    plan: &Plan,
    network: &Arc<Network>,
    server: &mut ManagedServer,
    signals: &Receiver<()>,
    mut kept: bool,
) -> anyhow::Result<()> {
    let (mut expiry, mut peers) = (ExpiryWatch::default(), PeerWatch::default());
    loop {
        peers.check(plan, server, || cluster::own_view(network, &plan.address));
        if signals.recv_timeout(CHECK) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
        if let Err(error) = server.check() {
            if error.kind == ServerErrorKind::Removed {
                return Err(removed(plan).into());
            }
            return Err(error).context("the node ends");
        }
        // The disk may have room again.
        kept = kept || plan.settings.keep(&plan.directory).is_ok();
        if let Some(identity) = &plan.identity
            && expiry.is_due(identity.current().expires, now())
        {
            log::warn("the certificate or its CA expires within a month: renew it (dqlite-node certificate)");
        }
    }
}

/// Writes down that the node was removed, so that the next start says so at once.
fn removed(plan: &Plan) -> Removed {
    let directory = plan.directory.display();
    let text = format!(
        "the node {} was removed from its cluster and does not start any more: to join again, empty {directory}",
        plan.address
    );
    let path = plan.directory.join(REMOVED);
    if let Err(error) = files::replace(&path, format!("{text}\n").as_bytes(), 0o600) {
        // The exit status says so to the service manager.
        log::error(format_args!("{error:#}: do not start the node again"));
    }
    Removed(text)
}

/// Hands the node's duties over and stops it. A second signal, or the end of the time, ends the process at once: the node
/// is safe from that as from a power cut. `status` is its exit status where it did not stop in time.
fn end(
    plan: &Plan,
    server: ManagedServer,
    archiver: Option<HostedArchiver>,
    network: &Arc<Network>,
    runtime: &Runtime,
    signals: &Receiver<()>,
    status: u8,
) {
    let (hand_over, gate) = (status == 0, server.write_gate());
    let (done, ended) = channel::<()>();
    let (closing, others) =
        (Arc::clone(network), hand_over && runtime.block_on(cluster::others_answer(network, &plan.address)));
    let stopping = std::thread::Builder::new().name("dqlite-end".to_owned()).spawn(move || {
        stopping::stop(server, archiver, &closing, others);
        drop(done);
    });
    if stopping.is_err() {
        return;
    }
    let wait = Duration::from_millis(20);
    for _ in 0..stopping::TIMEOUT.as_millis() / wait.as_millis() {
        if ended.recv_timeout(wait) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
        if signals.try_recv().is_ok() {
            exit_now(AT_ONCE);
        }
    }
    stopping::report_timeout(&gate);
    log::finish(status != 0);
    exit_now(status.into());
}

#[cfg(test)]
mod tests {
    use super::{EXPIRES_SOON, ExpiryWatch};

    #[test]
    fn each_certificate_is_reported_once_a_month_before_it_expires() {
        const DAY: i64 = 24 * 3600;
        let (mut watch, mut reported) = (ExpiryWatch::default(), Vec::new());
        for day in 0..1000 {
            // It lasts a year, and is renewed five days before its end.
            let expires = (day / 360 * 360 + 365) * DAY;
            if watch.is_due(expires, day * DAY) {
                reported.push(expires - day * DAY);
            }
        }
        assert_eq!(reported, [EXPIRES_SOON - DAY; 2]);
    }
}
