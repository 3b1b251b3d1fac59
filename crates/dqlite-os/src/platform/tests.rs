//! The contract that both implementations keep.

use std::io::{IoSlice, Read};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::net::UnixStream;

use rustix::fs::{OFlags, fcntl_getfl};
use rustix::io::{Errno, FdFlags, fcntl_getfd};
use rustix::net::{AddressFamily, listen};
use rustix::process::{Resource, getrlimit};

use super::*;

fn has_its_flags(socket: BorrowedFd<'_>) -> bool {
    fcntl_getfd(socket).unwrap().contains(FdFlags::CLOEXEC)
        && fcntl_getfl(socket).unwrap().contains(OFlags::NONBLOCK)
}

#[test]
fn a_local_connection_is_non_blocking_closed_on_exec_and_knows_its_peer() {
    let bound = bind_local(None).unwrap();
    listen(&bound, 1).unwrap();
    assert!(bound.descriptors().all(has_its_flags));
    assert_eq!(accept(bound.as_fd()).unwrap_err(), Errno::AGAIN);
    let mut client = UnixStream::connect_addr(&local_address(bound.local_name().unwrap()).unwrap()).unwrap();
    let accepted = accept(bound.as_fd()).unwrap();
    assert!(has_its_flags(accepted.as_fd()));
    assert_eq!(peer_pid(accepted.as_fd()), Ok(std::process::id()));

    assert_eq!(send(accepted.as_fd(), b"a"), Ok(1));
    assert_eq!(send_parts(accepted.as_fd(), &[IoSlice::new(b"b"), IoSlice::new(b"cd")]), Ok(3));
    let mut found = [0; 4];
    client.read_exact(&mut found).unwrap();
    assert_eq!(&found, b"abcd");
}

#[test]
fn the_family_of_a_socket_is_known_also_without_a_name() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let tcp = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    assert_eq!(socket_family(tcp.as_fd()), Ok(AddressFamily::INET));
    assert_eq!(socket_family(UnixStream::pair().unwrap().0.as_fd()), Ok(AddressFamily::UNIX));
    assert_eq!(socket_family(std::io::pipe().unwrap().0.as_fd()), Err(Errno::NOTSOCK));
}

#[test]
fn an_interface_is_found_by_its_name() {
    assert!(interface_index(if cfg!(target_os = "linux") { "lo" } else { "lo0" }).is_some());
    assert_eq!(["no-such", "l\0o", ""].map(interface_index), [None; 3]);
}

#[test]
fn an_unlinked_file_has_no_name_and_preallocation_never_shortens_it() {
    let place = tempfile::tempdir().unwrap();
    let file = unlinked_file(place.path()).unwrap();
    assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 0);
    assert_eq!(file.metadata().unwrap().mode() & 0o177, 0);
    file.write_all_at(b"abc", 0).unwrap();
    if preallocate(&file, 8192).inspect_err(|error| assert!(is_unsupported(*error))).is_ok() {
        preallocate(&file, 2).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 8192);
    }
    sync_data(&file).unwrap();
    let mut found = [0; 3];
    file.read_exact_at(&mut found, 0).unwrap();
    assert_eq!(&found, b"abc");
}

#[test]
fn the_descriptor_limit_is_within_that_of_the_process() {
    assert!((3..=getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)).contains(&descriptor_limit()));
}

#[test]
fn the_clocks_advance_and_never_go_back() {
    for clock in [boot_time, thread_cpu_time] {
        let first = clock();
        let mut last = clock();
        while last == first {
            last = clock();
        }
        assert!(last > first);
    }
}

/// Linux reports the same PID for a missing peer as for one outside the PID namespace.
#[cfg(target_os = "linux")]
#[test]
fn a_peer_may_have_the_pid_zero() {
    let socket = std::os::unix::net::UnixDatagram::unbound().unwrap();
    assert_eq!(peer_pid(socket.as_fd()), Ok(0));
}
