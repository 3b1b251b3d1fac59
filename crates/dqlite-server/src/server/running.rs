//! Starts the library's node, monitors it, and stops it.

use std::fmt::{self, Display, Formatter};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::{Context, anyhow};
use dqlite::admin::server::{RoleTargets, ServerError, ServerErrorKind};
use dqlite::admin::{Connector, ManagedServer, NO_CONNECTION, NodeId, SettingValues};
use dqlite_os::threads::{Builder, count_current};
use dqlite_wire::Role;
use dqlite_wire::tls::now;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::archiver::HostedArchiver;
use super::network::accept;
use super::peers::PeerWatch;
use super::{FirstStart, LibrarySocket, Network, Plan, Process, Start, cluster, stopping};
use crate::directory::{Member, REMOVED, Removed};
use crate::files;
use crate::messages::log;
use crate::platform;

/// How often the library is asked whether it still serves.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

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

/// Runs the node until it stops. For a node that already had data, `confirm` is called once it answers other nodes, and
/// may still abort the start.
pub fn run(
    mut plan: Plan,
    values: &SettingValues,
    listener: Option<TcpListener>,
    host: &dyn Process,
    confirm: &mut dyn FnMut(&Plan) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    adopt_targets(&mut plan);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("dqlite-network")
        .on_thread_start(count_current)
        .enable_all()
        .build()
        .context("cannot start the network thread")?;
    let library_socket = library_socket(&plan, listener.as_ref())?;
    let own = plan.address.clone();
    let network =
        Arc::new(Network::new(runtime.handle().clone(), plan.identity.clone(), own, library_socket.clone()));
    let mut accepting = JoinSet::new();
    match (network.certificate(), library_socket, listener) {
        (Some(certificate), LibrarySocket::Private(name), Some(listener)) => {
            let accept = accept(listener, certificate.clone(), name);
            let accept = async move {
                if let Err(error) = accept.await {
                    log::error(format_args!("no connections are accepted: {error}"));
                }
            };
            accepting.spawn_on(accept, runtime.handle());
        }
        // Without TLS, the library binds the address itself.
        (.., listener) => drop(listener),
    }
    if let Some(archive) = plan.archive.as_ref().filter(|it| it.may_lag()) {
        // This start replaces the other evidence: the stored location and the open segments.
        archive.mark_unfinished();
    }
    let early_options = super::embedded::EarlyOptions::store(&plan);
    let mut server = loop {
        match start(&plan, values, &network, host) {
            Err(error) if is_not_added(&error) && cluster::wait_for_catch_up(&plan, host)? => {}
            started => break started?,
        }
    };
    if let Some(archive) = &plan.archive {
        archive.mark_unfinished();
    }
    if !plan.start.is_first() {
        confirm(&plan)?;
    }
    early_options.confirm();
    // Store the options only after a successful start: until then, another node may be running in the directory.
    let kept = plan.settings.keep(&plan.directory).inspect_err(|error| {
        log::warn(format_args!(
            "the options are not saved yet, so the next start needs them again: {error:#}"
        ));
    });
    super::network::certificates::watch_renewals(&network, host.reloads());
    let own = || cluster::through_own_network(&network, &plan.address);
    let archiver = plan.archive.as_ref().map(|archive| archive.start(own(), server.id().0)).transpose()?;
    if let Some(location) = plan.ended_archive.clone() {
        super::archiver::forget(own(), location)?;
    }
    host.handle_started(&server);
    host.handle_serving(server.id(), &plan.address);
    let ended = serve(&plan, &network, &mut server, host, kept.is_ok());
    host.handle_stopping();
    log::info("the node stops");
    let hand_over = ended.is_ok();
    // Report the failure before stopping, since the stop may hang.
    if let Err(error) = ended {
        host.handle_failure(error);
    }
    end(&plan, server, archiver, &network, &runtime, host, hand_over);
    // The next node may want the port at once.
    runtime.block_on(accepting.shutdown());
    // Do not wait for the runtime: a pending DNS lookup would delay the exit.
    runtime.shutdown_background();
    Ok(())
}

/// Gives a node that is new to this program its cluster's numbers of voters and stand-bys.
fn adopt_targets(plan: &mut Plan) {
    let cluster = plan.cluster_to_join();
    let adopted = plan.adopted();
    let options = &mut plan.settings.options;
    if let Some((_, members)) = adopted {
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
fn library_socket(plan: &Plan, listener: Option<&TcpListener>) -> anyhow::Result<LibrarySocket> {
    let Some(listener) = listener else {
        return Ok(LibrarySocket::Private(platform::random_private_name()?));
    };
    if plan.identity.is_some() {
        return Ok(LibrarySocket::Private(platform::private_name(listener.local_addr()?)?));
    }
    let mut place = listener.local_addr()?;
    if place.ip().is_unspecified() {
        place = match place {
            SocketAddr::V4(_) => ([127, 0, 0, 1], place.port()).into(),
            SocketAddr::V6(_) => (std::net::Ipv6Addr::LOCALHOST, place.port()).into(),
        };
    }
    Ok(LibrarySocket::Tcp(place.to_string()))
}

/// Configures and starts the library's server.
fn start(
    plan: &Plan,
    values: &SettingValues,
    network: &Arc<Network>,
    host: &dyn Process,
) -> anyhow::Result<ManagedServer> {
    let first = if plan.start.is_first() { Some(FirstStart::begin(&plan.directory)?) } else { None };
    if first.is_some() {
        // Store the options before the node joins: after a crash the directory must say how to start it again.
        plan.settings.keep(&plan.directory)?;
    }
    let mut server = ManagedServer::new(plan.directory.as_os_str().as_bytes());
    // With TLS, the library has no TCP socket to guard.
    let is_insecure = plan.settings.options.is_on(&dqlite_formats::settings::INSECURE);
    server.set_settings(values.clone().with_safeguards(is_insecure));
    server.set_address(plan.address.as_bytes());
    match network.library_socket() {
        LibrarySocket::Private(name) => server.set_bind_address(format!("@{name}").as_bytes()),
        LibrarySocket::Tcp(_) => server.set_bind_address(plan.bind.as_bytes()),
    }
    let (voters, standbys) = plan.settings.options.counts();
    server.set_role_targets(RoleTargets { voters: voters.try_into()?, standbys: standbys.try_into()? });
    // The library takes writes before the archiver runs. A node that joins takes none, and may wait for long.
    if plan.archive.is_some() && plan.start != Start::Join {
        server.set_on_loaded(host.stop_deferral());
    }
    PeerWatch::prepare(plan, &mut server);
    if let Some((id, members)) = plan.adopted() {
        let members = members.iter().map(Member::stored).collect();
        server.take_over(NodeId(id), members).map_err(|text| anyhow!("take over: {text}"))?;
    } else if plan.start == Start::NewCluster {
        server.set_auto_bootstrap(true);
    } else {
        // Pass the host names as well: their addresses change while the node runs.
        let mut servers = super::names::join_servers(plan);
        servers.retain(|it| !plan.settings.join.contains(it));
        server.add_auto_join(
            &plan.settings.join.iter().chain(&servers).map(String::as_bytes).collect::<Vec<_>>(),
        );
    }
    // A dial may outlast its server, and must not keep the network of a failed start alive.
    let network = Arc::downgrade(network);
    let connect = move |address: &str| network.upgrade()?.connect(address).ok();
    server.set_connector(Some(Connector::concurrent(move |address| connect(address).ok_or(NO_CONNECTION))));
    match (server.start_logged(), first) {
        (Ok(()), first) => {
            if let Some(first) = first {
                first.keep();
            }
            Ok(server)
        }
        (Err(error), first) => {
            // Drop the server before the directory is emptied: the library has it open.
            drop(server);
            // The cluster may have added the node although the answer was lost.
            if matches!(plan.start, Start::Join) && cluster::knows(plan) != Some(false) {
                if let Some(first) = first {
                    first.keep();
                }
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

/// Returns when the host requests a stop, or fails when the node cannot continue. `kept` is whether the options are
/// already stored.
fn serve(
    plan: &Plan,
    network: &Arc<Network>,
    server: &mut ManagedServer,
    host: &dyn Process,
    mut kept: bool,
) -> anyhow::Result<()> {
    let mut expiry = ExpiryWatch::default();
    let mut peers = PeerWatch::default();
    loop {
        peers.check(plan, server, || cluster::own_view(network, &plan.address));
        if host.wait_for_stop(CHECK_INTERVAL) {
            return Ok(());
        }
        if let Err(error) = server.check() {
            if error.kind == ServerErrorKind::Removed {
                return Err(removed(plan).into());
            }
            return Err(error).context("the node ends");
        }
        server.offer_socket_file();
        // Retry storing the options, since disk space may have been freed.
        kept = kept || plan.settings.keep(&plan.directory).is_ok();
        if let Some(identity) = &plan.identity
            && expiry.is_due(identity.current().expires, now())
        {
            log::warn("the certificate or its CA expires within a month: renew it (dqlite-node certificate)");
        }
    }
}

/// Records that the node was removed, so that the next start says so at once.
fn removed(plan: &Plan) -> Removed {
    let directory = plan.directory.display();
    let text = format!(
        "the node {} was removed from its cluster and does not start any more: to join again, empty {directory}",
        plan.address
    );
    let path = plan.directory.join(REMOVED);
    if let Err(error) = files::replace(&path, format!("{text}\n").as_bytes(), 0o600) {
        // The service manager still learns of the removal from the exit status.
        log::error(format_args!("{error:#}: do not start the node again"));
    }
    Removed(text)
}

/// Hands the node's duties over and stops it.
fn end(
    plan: &Plan,
    server: ManagedServer,
    archiver: Option<HostedArchiver>,
    network: &Arc<Network>,
    runtime: &Runtime,
    host: &dyn Process,
    hand_over: bool,
) {
    let gate = server.write_gate();
    let (done, ended) = channel();
    let closing = Arc::clone(network);
    let others = hand_over && runtime.block_on(cluster::others_answer(network, &plan.address));
    let stopping = Builder::named("dqlite-end").spawn(move || {
        // The host may have stopped waiting.
        let _ = done.send(stopping::stop(server, archiver, &closing, others));
    });
    // If the thread could not be spawned, dropping the server has stopped it, and the host gets no result.
    drop(stopping);
    host.wait_for_end(&ended, &|| stopping::report_timeout(&gate));
}

#[cfg(test)]
mod tests {
    use super::{EXPIRES_SOON, ExpiryWatch};

    #[test]
    fn each_certificate_is_reported_once_a_month_before_it_expires() {
        const DAY: i64 = 24 * 3600;
        let mut watch = ExpiryWatch::default();
        let mut reported = Vec::new();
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
