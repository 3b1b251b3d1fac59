//! Functions that the C library does not have. They stand at the end of the header, under a heading of their own.
#![expect(unsafe_code, reason = "exported symbols, and pointers that C hands in")]

use std::ffi::{c_char, c_int};

use super::guard::bytes;
use super::handle::{dqlite_node, dqlite_node_id, dqlite_node_info_ext, dqlite_server, with_node};
use super::recover::member;
use super::server::{refused, run};
use crate::admin::server::{RoleTargets, ServerErrorKind};
use crate::base::NodeId;

/// Limit for the reason why a server is not ready.
const REASON_BYTES_MAX: usize = 1000;

/// Tell whether the node still serves.
///
/// Returns DQLITE_ERROR once the library has given up, for example after a failed disk sync. Clients then get errors
/// only, and dqlite_node_errmsg() tells why: stop the node, fix the cause, and start a new one. Returns DQLITE_MISUSE
/// if the node is not running. It takes a moment, a second at most: call it every few seconds.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_check(n: *mut dqlite_node) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { with_node(n, |node, _| node.check()) }
}

/// Tell whether the server still serves its cluster. See dqlite_node_check().
///
/// Also returns 1 once the server has been removed from its cluster: if it is started again, it joins again, unless
/// it has role targets.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_check(server: *mut dqlite_server) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, |server| server.check()) }
}

/// What went wrong in the last call for this server that failed; empty if none did. For NULL it says that the server
/// is NULL.
///
/// The string belongs to the server and lives as long as the server does; its content changes with the next failure.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_errmsg(server: *mut dqlite_server) -> *const c_char {
    // SAFETY: the caller passes null or a live handle.
    unsafe { server.as_ref() }.map_or(c"server is NULL".as_ptr(), |server| server.error().as_ptr())
}

/// The kind of the failure that dqlite_server_errmsg() describes: one of the DQLITE_SERVER_ values, or 0 if no call has
/// failed. Later releases may add values; treat those like DQLITE_SERVER_FAILED, which is also the result for NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_errcode(server: *mut dqlite_server) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { server.as_ref() }.map_or(ServerErrorKind::Failed as c_int, dqlite_server::error_kind)
}

/// Let the server manage the roles of all servers whenever it leads, and ask for a role itself when it joins: it does
/// not stay a spare then. See dqlite_node_enable_role_management(). All servers should agree on both numbers.
///
/// Once such a server was removed from its cluster it does not join again: dqlite_server_check() says so, and it needs
/// an empty directory.
///
/// Before dqlite_server_start().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_role_targets(
    server: *mut dqlite_server,
    voters: c_int,
    standbys: c_int,
) -> c_int {
    let set = |server: &mut crate::admin::ManagedServer| {
        if voters < 1 || standbys < 0 {
            return Err(refused(format!(
                "role targets: expected at least one voter and no negative number, found {voters} and {standbys}"
            )));
        }
        server.set_role_targets(RoleTargets { voters, standbys });
        Ok(())
    };
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, set) }
}

/// As dqlite_node_set_snapshot_compression(), for a server. Before dqlite_server_start().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_snapshot_compression(
    server: *mut dqlite_server,
    enabled: bool,
) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { super::server::set(server, |server| server.set_snapshot_compression(enabled)) }
}

/// Make the server's /readyz fail with this reason, until a call with NULL withdraws it. The server keeps serving.
///
/// Before or after dqlite_server_start(). The reason is copied; it is one line of at most 1,000 bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_not_ready(
    server: *mut dqlite_server,
    reason: *const c_char,
) -> c_int {
    // SAFETY: the caller passes null or a string.
    let reason = unsafe { bytes(reason) };
    let set = |server: &mut crate::admin::ManagedServer| {
        if reason
            .is_some_and(|reason| reason.len() > REASON_BYTES_MAX || reason.iter().any(u8::is_ascii_control))
        {
            return Err(refused(format!("not ready: expected one line of at most {REASON_BYTES_MAX} bytes")));
        }
        server.set_not_ready(reason.map(|reason| String::from_utf8_lossy(reason).into_owned()));
        Ok(())
    };
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, set) }
}

/// Let the first start continue a node that another program ran in the directory, one with go-dqlite's app package for
/// example: the node has this id, and these are the members of its cluster, itself included, as the program knew them.
///
/// Later starts take both from the directory, unless the server is the only member and both the list and
/// dqlite_server_set_address() give it a new address: then it moves there. The list is as for dqlite_node_recover_ext().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_take_over(
    server: *mut dqlite_server,
    id: dqlite_node_id,
    infos: *const dqlite_node_info_ext,
    n_info: c_int,
) -> c_int {
    let take_over = |server: &mut crate::admin::ManagedServer| {
        let count = usize::try_from(n_info).ok().filter(|count| *count == 0 || !infos.is_null());
        let count = count.ok_or_else(|| refused("take over: expected a list of servers".to_owned()))?;
        // SAFETY: the caller passes an array of `n_info` servers whose addresses are strings or null.
        let members: Result<Vec<_>, _> =
            (0..count).map(|index| unsafe { member(infos.add(index)) }).collect();
        let members = members.map_err(|text| refused(format!("take over: {text}")))?;
        server.take_over(NodeId(id), members).map_err(|text| refused(format!("take over: {text}")))
    };
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, take_over) }
}
