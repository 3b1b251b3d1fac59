//! Sender of a snapshot to a peer. It has its own connection and thread: it may take minutes, and other
//! messages to the peer must not wait for it.
//!
//! Consensus receives the peer's answer, and has the timeout for it. Until then the sender watches the
//! connection, to notice at once when the peer closes it.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::limits::PEER_PAYLOAD_BYTES_MAX;
use crate::base::{Index, NodeId, Term, lock};
use crate::codec::peer::{InstallSnapshot, Message, encode};
use crate::disk::Disk;
use crate::platform::{keep_alive, set_ack_timeout};
use crate::storage::page_file::PageFile;
use crate::storage::snapshots::SnapshotSource;

/// Bytes per read and write.
const CHUNK_BYTES: usize = 256 << 10;

/// A snapshot transfer and its receiver.
#[derive(Clone, Debug)]
pub struct TransferJob {
    pub to: NodeId,
    pub term: Term,
    /// Term and index of the snapshot that consensus wants to send.
    pub wanted: (Term, Index),
    /// The checksum of the snapshot that the node started from, if its files have none.
    pub loaded_checksum: Option<u32>,
    /// Stores the pages to which page tables refer, if there is a memory budget.
    pub page_file: Option<Arc<PageFile>>,
}

/// Ends a transfer from another thread. Cheap to clone.
#[derive(Clone, Default)]
pub struct TransferEnd(Arc<Mutex<End>>);

#[derive(Default)]
struct End {
    over: bool,
    socket: Option<TcpStream>,
}

impl TransferEnd {
    /// Ends the transfer without an error: it is no longer needed.
    pub fn end(&self) {
        let mut end = lock(&self.0);
        end.over = true;
        if let Some(socket) = end.socket.take() {
            // The socket may be closed already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Whether it was ended.
    pub fn is_over(&self) -> bool {
        lock(&self.0).over
    }

    fn watch(&self, socket: &TcpStream) -> io::Result<()> {
        let socket = socket.try_clone()?;
        let mut end = lock(&self.0);
        if !end.over {
            end.socket = Some(socket);
        }
        Ok(())
    }
}

/// Reason why a snapshot did not arrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferError {
    pub text: String,
    /// This node could not read the snapshot, and a new one would help: the peer is not at fault.
    pub unreadable: bool,
}

impl From<String> for TransferError {
    fn from(text: String) -> Self {
        Self { text, unreadable: false }
    }
}

fn unreadable(text: String) -> TransferError {
    TransferError { text, unreadable: true }
}

/// Sends the snapshot over `socket`, on which the opening bytes are written. `written` is called with the
/// size. Then this waits for [`TransferEnd::end`], which is success, or for the end of the connection.
///
/// # Errors
/// The peer takes no bytes for as long as `patience`, or closed the connection.
pub fn run<D: Disk + Clone>(
    disk: &D,
    job: &TransferJob,
    socket: OwnedFd,
    end: &TransferEnd,
    patience: Duration,
    written: impl FnOnce(u64),
) -> Result<(), TransferError> {
    // `TcpStream` also works for sockets of other families, since the system calls are the same.
    let mut socket = TcpStream::from(socket);
    let sent = send(disk, job, &mut socket, end, patience);
    let closed = sent.and_then(|bytes| {
        written(bytes);
        wait(&mut socket, bytes).map_err(TransferError::from)
    });
    // Drops the copy for [`TransferEnd`] too: the connection must close.
    lock(&end.0).socket = None;
    if end.is_over() { Ok(()) } else { closed }
}

/// Calls [`run`], and turns a panic into an error: the event loop must get a report in any case.
///
/// # Errors
/// Those of `run`, or the panic.
pub fn guarded(run: impl FnOnce() -> Result<(), TransferError>) -> Result<(), TransferError> {
    catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|_| Err(TransferError::from("the thread that sends it panicked".to_owned())))
}

fn send<D: Disk + Clone>(
    disk: &D,
    job: &TransferJob,
    socket: &mut TcpStream,
    end: &TransferEnd,
    patience: Duration,
) -> Result<u64, TransferError> {
    let mut source = SnapshotSource::open(disk, job.page_file.as_deref(), job.wanted, job.loaded_checksum)
        .map_err(unreadable)?;
    let bytes = source.data_bytes;
    log::info!("node {} gets the snapshot at {}: {bytes} bytes", job.to, source.meta.index);
    if bytes > PEER_PAYLOAD_BYTES_MAX {
        log::warn!(
            "the snapshot for node {} has {bytes} bytes: the C library 1.18.7 closes the connection at more \
             than {PEER_PAYLOAD_BYTES_MAX}, and such a node cannot be brought up to date; other releases \
             accept it",
            job.to
        );
    }
    let head = Message::InstallSnapshot(InstallSnapshot {
        term: job.term,
        meta: source.meta.clone(),
        configuration_bytes: Vec::new(),
        data_bytes: bytes,
    });
    let mut chunk = Vec::new();
    encode(&head, &mut chunk).map_err(|error| format!("the head of the snapshot: {error}"))?;
    let failed = |sent: u64, error: io::Error| {
        let why = match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                format!("the peer read nothing for {patience:?}")
            }
            _ => error.to_string(),
        };
        format!("after {sent} of {bytes} bytes: {why}")
    };
    // A connect function may have set a shorter timeout, which would also end the connection of a peer that
    // waits for its disk. Sockets of other families have no such timeout.
    let _ = set_ack_timeout(socket.as_fd(), patience);
    // Nothing is sent while the peer checks the snapshot, so without keep-alives a crash of its machine would
    // go unnoticed.
    let _ = keep_alive(socket.as_fd());
    let prepared = socket.set_nonblocking(false).and_then(|()| socket.set_write_timeout(Some(patience)));
    prepared.and_then(|()| end.watch(socket)).map_err(|error| failed(0, error))?;
    let mut sent = 0;
    loop {
        if let Err(error) = socket.write_all(&chunk) {
            verify_rest(&mut source, end)?;
            return Err(failed(sent, error).into());
        }
        chunk.resize(CHUNK_BYTES, 0);
        // A new snapshot does not help with a page table: it would refer to the same damaged page.
        let unreadable = !source.is_table();
        let len =
            source.read(&mut chunk).map_err(|error| TransferError { text: error.to_string(), unreadable })?;
        if len == 0 {
            return Ok(bytes);
        }
        if end.is_over() {
            return Err("it is no longer needed".to_owned().into());
        }
        chunk.truncate(len);
        sent += len as u64;
    }
}

/// Reads the unsent rest, to verify the checksum. A peer that decodes while it receives hangs up on damage
/// before the checksum shows it here, and would get the same file forever. The pages of a table are verified
/// before they are sent.
fn verify_rest<D: Disk + Clone>(
    source: &mut SnapshotSource<D>,
    end: &TransferEnd,
) -> Result<(), TransferError> {
    let mut chunk = vec![0; CHUNK_BYTES];
    while !source.is_table() && !end.is_over() {
        if source.read(&mut chunk).map_err(|error| unreadable(error.to_string()))? == 0 {
            break;
        }
    }
    Ok(())
}

/// Waits for the peer to close its side; it writes nothing.
fn wait(socket: &mut TcpStream, bytes: u64) -> Result<(), String> {
    let said = |why: String| Err(format!("after all {bytes} bytes: {why}"));
    match socket.read(&mut [0]) {
        Ok(0) => said("the peer closed the connection before it answered".to_owned()),
        Ok(_) => said("expected silence, found bytes".to_owned()),
        Err(error) => said(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::{TransferEnd, TransferError, TransferJob, guarded};
    use crate::base::{Index, NodeId, Term};
    use crate::codec::membership::Configuration;
    use crate::codec::peer::{Incoming, Message, PeerReader};
    use crate::disk::{Disk, SimulatedDisk};
    use crate::format::names::{SnapshotName, snapshot_meta_name, snapshot_name};
    use crate::format::{lz4, snapshot};

    const LONG: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_millis(50);

    /// A directory with a snapshot at index 9 of term 2.
    fn directory(content: &[u8]) -> SimulatedDisk {
        let disk = SimulatedDisk::new(1);
        let name = SnapshotName { term: Term(2), index: Index(9), time: 4 };
        let mut data = Vec::new();
        lz4::compress(content, content.len() as u64, lz4::Blocks::All, &mut data).unwrap();
        let meta = snapshot::encode_meta(Index(8), &Configuration::default().encode());
        disk.put(&snapshot_meta_name(name), &meta);
        disk.put(&snapshot_name(name), &data);
        disk
    }

    fn job() -> TransferJob {
        TransferJob {
            to: NodeId(2),
            term: Term(3),
            wanted: (Term(2), Index(9)),
            loaded_checksum: None,
            page_file: None,
        }
    }

    fn run(
        disk: &SimulatedDisk,
        job: &TransferJob,
        socket: OwnedFd,
        end: &TransferEnd,
        patience: Duration,
    ) -> Result<(), TransferError> {
        super::run(disk, job, socket, end, patience, |_| {})
    }

    fn pair() -> (OwnedFd, UnixStream) {
        let (near, far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        (near.into(), far)
    }

    #[test]
    fn the_connection_outlasts_a_pause_of_its_peer_and_ends_with_its_machine() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        #[cfg(target_os = "linux")]
        rustix::net::sockopt::set_tcp_user_timeout(&near, 5).unwrap();
        let disk = directory(&snapshot::encode_payload_header(0));
        let end = TransferEnd::default();
        super::run(&disk, &job(), near.try_clone().unwrap().into(), &end, LONG, |_| end.end()).unwrap();
        #[cfg(target_os = "linux")]
        assert_eq!(rustix::net::sockopt::tcp_user_timeout(&near), Ok(60_000));
        assert_eq!(rustix::net::sockopt::socket_keepalive(&near), Ok(true));
    }

    #[test]
    fn a_transfer_that_panics_has_failed() {
        let panicked = guarded(|| panic!("planned"));
        assert_eq!(panicked, Err(TransferError::from("the thread that sends it panicked".to_owned())));
        assert_eq!(guarded(|| Ok(())), Ok(()));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn the_peer_reads_a_head_and_all_the_data_and_the_connection_stays_until_it_is_over() {
        let content = [snapshot::encode_payload_header(0), vec![5; 3_000_000]].concat();
        let disk = directory(&content);
        let (near, mut far) = pair();
        let end = TransferEnd::default();
        let outcome = std::thread::scope(|scope| {
            let sender = scope.spawn(|| run(&disk, &job(), near, &end, LONG));
            let mut reader = PeerReader::new();
            let mut buffer = vec![0; 10_000];
            let mut head = None;
            let mut data = Vec::new();
            let mut ended = false;
            while !ended {
                let count = far.read(&mut buffer).unwrap();
                assert!(count > 0, "closed too early");
                reader.push(&buffer[..count]);
                while let Some(incoming) = reader.next_incoming().unwrap() {
                    match incoming {
                        Incoming::Message(Message::InstallSnapshot(message)) => head = Some(message),
                        Incoming::SnapshotBytes(bytes) => data.extend(bytes),
                        Incoming::SnapshotEnd => ended = true,
                        Incoming::Message(other) => panic!("{other:?}"),
                    }
                }
            }
            let head = head.unwrap();
            assert_eq!((head.term, head.meta.term, head.meta.index), (Term(3), Term(2), Index(9)));
            assert_eq!((head.meta.configuration_index, head.data_bytes), (Index(8), content.len() as u64));
            assert!(data == content);
            assert!(!sender.is_finished());
            end.end();
            assert_eq!(far.read(&mut buffer).unwrap(), 0);
            sender.join().unwrap()
        });
        assert_eq!(outcome, Ok(()));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn a_peer_that_goes_away_or_takes_nothing_is_a_failure_in_words() {
        let content = vec![5; 3_000_000];
        let disk = directory(&content);
        let end = TransferEnd::default();
        let (near, far) = pair();
        drop(far);
        let text = run(&disk, &job(), near, &end, LONG).unwrap_err().text;
        assert!(text.starts_with("after 0 of 3000000 bytes: "), "{text}");

        let (near, _far) = pair();
        let text = run(&disk, &job(), near, &end, SHORT).unwrap_err().text;
        assert!(text.ends_with("of 3000000 bytes: the peer read nothing for 50ms"), "{text}");

        let small = directory(&[7; 100]);
        let (near, mut far) = pair();
        std::thread::scope(|scope| {
            let (written, all) = std::sync::mpsc::channel();
            let small = &small;
            let end = &end;
            let told = move |count| written.send(count).unwrap();
            let sender = scope.spawn(move || super::run(small, &job(), near, end, LONG, told));
            assert_eq!(all.recv().unwrap(), 100);
            far.read_exact(&mut [0; 150]).unwrap();
            drop(far);
            let text = sender.join().unwrap().unwrap_err().text;
            assert!(text.starts_with("after all 100 bytes: "), "{text}");
        });

        let (near, _far) = pair();
        let text = run(&SimulatedDisk::new(1), &job(), near, &end, LONG).unwrap_err().text;
        assert_eq!(text, "expected a snapshot at 9 or later, found none");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn that_it_cannot_be_read_here_is_no_fault_of_the_peers() {
        let content = vec![5; 3_000_000];
        let disk = directory(&content);
        let name = snapshot_name(SnapshotName { term: Term(2), index: Index(9), time: 4 });
        let mut bytes = disk.clone().read_all(&name).unwrap();
        let at = bytes.len() - 2;
        bytes[at] ^= 1;
        disk.put(&name, &bytes);
        let (near, mut far) = pair();
        std::thread::scope(|scope| {
            let received = scope.spawn(move || std::io::copy(&mut far, &mut std::io::sink()));
            let failure = run(&disk, &job(), near, &TransferEnd::default(), LONG).unwrap_err();
            assert!(failure.unreadable && failure.text.contains(&name), "{failure:?}");
            assert!(received.join().unwrap().unwrap() < 3_000_000, "the peer has all of it");
        });
        let (near, far) = pair();
        drop(far);
        assert!(run(&disk, &job(), near, &TransferEnd::default(), LONG).unwrap_err().unreadable);
        let (near, far) = pair();
        drop(far);
        assert!(
            !run(&directory(&content), &job(), near, &TransferEnd::default(), LONG).unwrap_err().unreadable
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn one_that_is_over_ends_well_wherever_it_is() {
        let disk = directory(&vec![5; 3_000_000]);
        let (near, _far) = pair();
        let end = TransferEnd::default();
        end.end();
        assert_eq!(run(&disk, &job(), near, &end, LONG), Ok(()));

        // The peer does not read: the sender hangs in a write.
        let (near, mut far) = pair();
        let end = TransferEnd::default();
        std::thread::scope(|scope| {
            let sender = scope.spawn(|| run(&disk, &job(), near, &end, LONG));
            far.read_exact(&mut [0; 1000]).unwrap();
            end.end();
            assert_eq!(sender.join().unwrap(), Ok(()));
        });
    }
}
