//! Limits: the value of each, its reason, and what happens when it is reached.

use std::time::Duration;

/// Whether a process has 2 to 4 GiB of addresses for everything. Limits on what a node keeps are lower then. Those on
/// messages and files are not: all members of a cluster must agree on them.
pub const IS_32_BIT: bool = usize::BITS == 32;

/// The largest body of a client request, in bytes. SQLite itself refuses values and statements above
/// 1,000,000,000 bytes; a longer message closes the connection before it is buffered.
pub const CLIENT_REQUEST_BYTES_MAX: u64 = 1_073_741_824;

pub use dqlite_formats::protocol::request::DATABASE_NAME_BYTES_MAX;
pub use dqlite_formats::protocol::rows::ROWS_MESSAGE_BYTES;

/// The address that another node gives for itself, in bytes. It is kept for answers after the connection, and
/// any client can send one. A longer one closes the connection.
pub const ADDRESS_BYTES_MAX: usize = 4096;

/// Bytes that a client may send ahead while its request is being answered; then its socket is not read until
/// the answer is sent. Room for an interrupt behind any usual pipeline.
pub const CLIENT_PIPELINE_BYTES_MAX: usize = 1 << 20;

/// Connections of a node on which a database may be opened; on further ones OPEN fails with code 14. Each takes 50 KiB.
pub const CONNECTIONS_MAX: usize = if IS_32_BIT { 8192 } else { 65_536 };

/// File descriptors below the limit of the process that such connections leave free, or a quarter of the limit where
/// that is less. They are for the log, snapshots, other nodes and the program itself.
pub const RESERVED_DESCRIPTORS: u64 = 128;

/// How many of its descriptors are reserved in a process that may have so many.
pub fn reserved_descriptors(limit: u64) -> u64 {
    RESERVED_DESCRIPTORS.min(limit / 4)
}

/// Whether this descriptor is one of the reserved ones. The system gives out the lowest free number.
pub fn is_reserved_descriptor(descriptor: u64, limit: u64) -> bool {
    descriptor >= limit - reserved_descriptors(limit)
}

/// Connections beyond these two limits, which may be those of other nodes or ask about the cluster. With more, the
/// oldest is closed. Under a low limit for descriptors they get an eighth of the reserve.
pub const OVERFLOW_CONNECTIONS_MAX: usize = 16;

/// Prepared statements of one connection; one more fails with code 18 until the client finalizes some.
pub const PREPARED_STATEMENTS_MAX: u32 = 65_536;

/// How long a statement may run whose interrupt had arrived along with it. So one that ends soon gives all
/// its rows, as in C.
pub const EARLY_INTERRUPT_GRACE: Duration = Duration::from_secs(1);

/// How long a writer waits for the write lock when the program set no busy timeout; then code 5.
pub const BUSY_TIMEOUT: Duration = Duration::from_millis(dqlite_formats::settings::BUSY_TIMEOUT_MS.default);

/// How long an autocommit statement runs before a busy timeout that was set applies behind it. Short writes stay
/// below it on a busy machine too.
pub const LONG_STATEMENT: Duration = Duration::from_millis(500);

/// How long the place in the queue of writers is kept for a program that waits by asking again and again.
/// Between two tries, SQLite's busy handler sleeps twice for up to 100 ms. The rest is for a distant or loaded machine.
pub const WRITER_PLACE_KEPT: Duration = Duration::from_secs(1);

/// How long the first read of a transaction that is expected to write waits for the write lock; then it reads without.
/// That is enough for 160 such transactions where replication takes 12 ms.
pub const RESERVATION_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long such a transaction keeps others waiting without asking to write; then they go first.
pub const RESERVATION_MAX: Duration = Duration::from_secs(1);

/// The same between two of its statements. It waits no longer than this for an idle transaction either: that may be
/// the same program's.
pub const RESERVATION_IDLE_MAX: Duration = Duration::from_millis(250);

/// Memory for the reads of one transaction before its first write. Beyond it, an overtaken transaction is refused.
pub const REFRESH_BYTES_MAX: usize = 256 << 10;

/// Pages of one such read.
pub const READ_PAGES_MAX: usize = 4096;

/// Work for running the reads of one transaction again, while other writers wait: each call of the progress handler
/// stands for 1,000 instructions of SQLite. The processor time is checked at each call.
pub const REFRESH_PROGRESS_CALLS_MAX: u64 = 250;
pub const REFRESH_CPU_MAX: Duration = Duration::from_millis(50);

/// First statements of refused transactions that one database remembers; with more the oldest is forgotten.
pub const CONTENDED_STATEMENTS_MAX: usize = 256;

/// Proposals of one database in flight above which its finished transactions wait and merge into one. With a
/// few, a transaction on a slow network would wait for most of a round trip before its own begins.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 16;

/// Finished transactions of one database that wait for the next short statement, to share its sync.
pub const BURST_TRANSACTIONS_MAX: usize = 16;

/// Pages of one merged FRAMES entry; a single transaction may hold more, and is never split.
pub const GROUP_PAGES_MAX: usize = 256;

/// Bytes of finished transactions that are not yet committed, per database; with more no write lock is
/// granted.
pub const SPECULATIVE_BYTES_MAX: usize = 64 << 20;

/// Finished transactions that are not yet committed, per database; with more no write lock is granted.
pub const SPECULATIVE_TRANSACTIONS_MAX: usize = 4096;

/// Page bytes of one transaction on a node that is the only voter; more is refused with code 13 at the
/// commit. Members that are added later get transactions that fit no message by a snapshot.
pub const TRANSACTION_BYTES_MAX: u64 = if IS_32_BIT { REPLICATED_TRANSACTION_BYTES_MAX } else { 1 << 30 };

/// Page bytes of one transaction where others vote; more is refused with code 13 at the commit. With the
/// smallest pages, of which each has its number in the entry, this fits [`BACKLOG_BYTES_MAX`].
pub const REPLICATED_TRANSACTION_BYTES_MAX: u64 = 488 << 20;

/// Bytes of all entries together that are proposed and not committed, where others vote; entries beyond wait
/// for commits. A new leader has to send all of them in one message, with those of elections and membership
/// changes.
pub const BACKLOG_BYTES_MAX: u64 = PEER_PAYLOAD_BYTES_MAX - (4 << 20);

/// The number of such entries, for the same reason.
pub const BACKLOG_ENTRIES_MAX: u64 = PEER_ENTRIES_MAX as u64 - 1024;

/// Payload bytes of recent log entries kept in memory; older ones are read from the segments. A node may take
/// 64 MiB more than its databases have.
pub const LOG_CACHE_BYTES_MAX: usize = 16 << 20;

/// Payload bytes in memory above which a follower with a memory budget reads no more while its log is written.
pub const UNWRITTEN_BYTES_MAX: usize = 2 * LOG_CACHE_BYTES_MAX;

/// The size of a log segment file, in bytes: C's.
pub const SEGMENT_BYTES: u64 = 8 << 20;

/// Bytes of pages beyond the memory budget that a start keeps in memory while the page file is full.
pub const BUDGET_EXCESS_BYTES_MAX: u64 = 32 << 20;

/// How long a writer waits while no write lock is granted, because earlier writes have not reached the disk or a
/// majority. Then it is refused with code 5. A longer busy timeout counts instead.
pub const WRITER_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Entries of one batch on disk; C takes a larger count for damage.
pub const BATCH_ENTRIES_MAX: u64 = 262_144;

/// Bytes of entries that share a sync. More entries, of a node that catches up, are written one part after another.
pub const WRITE_BYTES_MAX: usize = 4 << 20;

/// The length of an encoded configuration in a snapshot's metadata, in bytes.
pub const CONFIGURATION_BYTES_MAX: u64 = 1 << 20;

/// Bytes of pages that an inspection of a data directory keeps in memory, once for the snapshot and once for the log.
pub const INSPECTION_BYTES: usize = 8 << 20;

/// Memory of the compiled statements that a connection keeps for reuse; beyond it the least recently used ones go.
pub const STATEMENT_CACHE_BYTES_MAX: usize = 512 << 10;

/// Statements kept per connection for reuse.
pub const STATEMENT_CACHE_COUNT_MAX: usize = 128;

/// The stack of threads that run SQL, in bytes. Only the part that was used takes memory. Beside
/// [`SQL_STACK_COMPILING_MAX`] it holds 3,500 levels, or a pattern of 25,000 wildcards, which takes 3.1 MiB.
pub const SQL_STACK_BYTES: usize = 8 << 20;

/// The used part of it up to which SQLite may begin to compile another trigger, cascade or subquery, or to run
/// a statement of a virtual table; beyond, the statement is refused. The rest is for recursion without a check.
pub const SQL_STACK_COMPILING_MAX: usize = 4 << 20;

/// The stack for each keyword, operator or parenthesis of a statement and its schema. Without address space for that,
/// the statement fails with code 7. SQLite 3.34 to 3.53 uses up to 550 bytes on x86-64.
pub const SQL_STACK_BYTES_PER_LEVEL: usize = 1 << 10;

/// Common table expressions in one statement. SQLite needs quadratic time for them, and cannot be interrupted meanwhile.
/// A chain of so many takes about a minute.
pub const COMMON_TABLES_MAX: usize = 20_000;

/// The largest stack for recursion that is not proportional to the length of a text.
pub const SQL_STACK_SPARE_MAX: usize = if IS_32_BIT { 64 << 20 } else { 4096_usize.saturating_mul(1 << 20) };

/// A thread keeps a mapped stack for its next statement, unless more than this was used.
pub const SQL_STACK_KEPT_MAX: usize = if IS_32_BIT { 32 << 20 } else { 64 << 20 };

/// The depth of one expression: SQLite's usual limit, whatever it was built with.
pub const SQL_EXPRESSION_DEPTH_MAX: u16 = 1000;

/// Texts of statements whose usual duration the node remembers; with more it begins anew.
pub const STATEMENT_COSTS_MAX: usize = 4096;

/// Statements that the event loop runs one after another before it reads sockets again.
pub const INLINE_PER_TURN_MAX: usize = 64;

/// Bytes that the event loop writes to one client before it serves the others again. Else a client that reads
/// fast enough would block them for as long as a dump takes.
pub const FLUSH_PER_TURN_BYTES: usize = 256 << 10;

/// Loop threads that are still in statements after a takeover; with more, all statements go to SQL threads.
pub const BLOCKED_THREADS_MAX: usize = if IS_32_BIT { 4 } else { 64 };

/// SQL threads of one kind, each with a stack of [`SQL_STACK_BYTES`]; with so many, work waits for a statement to end.
pub const SQL_THREADS_MAX: usize = if IS_32_BIT { 8 } else { 256 };

/// The same limit for each of the six groups of threads that run long reads.
pub const READ_THREADS_MAX: usize = if IS_32_BIT { 3 } else { SQL_THREADS_MAX };

/// Bytes of entries after which a message to a lagging peer ends, where it may.
pub const APPEND_BYTES: u64 = 4 << 20;

/// Bytes of entries on their way to one peer above which no more are read from disk for it.
pub const APPEND_BYTES_IN_FLIGHT: u64 = 8 << 20;

/// Nodes whose address for answers is remembered, for any ids; with more it is learnt anew from each message.
pub const CALLERS_MAX: usize = 1024;

/// The time after which a node tries again to write to a full disk.
pub const DISK_SPACE_RETRY: Duration = Duration::from_secs(1);

/// A handover or a stop does not wait for a program's transaction that has been idle for so long: it may stay open for hours.
pub const DRAIN_IDLE_MAX: Duration = Duration::from_secs(2);

/// The time after which entries are read again that found no descriptor, thread or memory.
pub const LOG_READ_RETRY: Duration = Duration::from_secs(1);

/// Memory of all temporary files of the process together; larger ones go to an unlinked file on disk.
pub const TEMPORARY_BYTES_MAX: usize = 64 << 20;

/// The same for the journals of transactions and savepoints. It holds the largest transaction, so that rows can be deleted
/// on a full disk.
pub const UNDO_BYTES_MAX: usize = 2 << 30;

/// Bytes of finished rows messages that a query gathers before it stops for them to be written.
pub const ROWS_BATCH_BYTES: usize = 64 << 10;

/// Bytes of rows of a statement that commits by itself, kept until it is done; more fails it with code 18.
pub const HELD_ROWS_BYTES_MAX: usize = 64 << 20;

/// Bytes that may wait for one peer; entries beyond count as lost, and the leader sends them again when the
/// peer answers. A single message may be larger.
pub const PEER_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Messages that may wait for one peer; with more the oldest is dropped.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 1024;

/// Messages for a peer that stay after a failed attempt to connect: C's number.
pub const PEER_KEPT_MESSAGES: usize = 3;

/// The pause after a failed attempt to connect to a peer; doubled with each failure in a row, up to
/// [`PEER_DIAL_RETRY_MAX`].
pub const PEER_DIAL_RETRY: Duration = Duration::from_millis(100);

/// The longest pause between two attempts to connect to a peer. C waits a second each time. For so long a
/// node that is up again would get no message of its leader, and a refused attempt costs next to nothing.
pub const PEER_DIAL_RETRY_MAX: Duration = Duration::from_millis(500);

/// How long a peer is dialed for messages that wait. Those of Raft are of no use by then: newer ones say more.
/// Without new ones it would be dialed for as long as it is a member.
pub const PEER_MESSAGE_AGE_MAX: Duration = Duration::from_secs(30);

/// The pause for a peer that has closed its side while there is one message for it: C's second.
pub const PEER_CLOSED_PAUSE: Duration = Duration::from_secs(1);

/// Peers for which channels are kept; with more the least recently used one is closed.
pub const PEER_CHANNELS_MAX: usize = 256;

/// Attempts to connect to peers that are under way at once; one more counts as failed. Connect functions may
/// hang.
pub const PEER_DIALS_MAX: usize = 64;

/// Attempts to connect at once above which none is begun to a node that is no known member. Any peer that
/// connects names an address for answers, and members must not wait for that.
pub const STRANGER_DIALS_MAX: usize = 16;

/// Inbound connections of one node: one for messages, one for a snapshot, and some that are dead and not
/// known to be. With more, the one that was silent for the longest time is closed.
pub const PEER_INBOUND_PER_ID_MAX: usize = 8;

/// Inbound connections of all nodes that are no known members. With more, the one that was silent for the
/// longest time is closed. A node that is being added, or has no log yet, knows no members.
pub const STRANGER_INBOUND_MAX: usize = 64;

/// How long a peer's machine may leave sent bytes unconfirmed before its connection, or the attempt to make
/// one, counts as broken. The system's own rule is a quarter of an hour, and a minute or two of silence after
/// a network has come back.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The longest header of a peer message, in bytes. A longer one closes the connection, as in C 1.18.7.
pub const PEER_HEADER_BYTES_MAX: u64 = 4 << 20;

/// Bytes of all entries of a peer message. C 1.18.7 closes a connection that announces more, and would again
/// when the message is repeated. So we never send it, and close too.
pub const PEER_PAYLOAD_BYTES_MAX: u64 = 524_288_000;

/// Entries of a peer message: as many as a header of the longest size has room for.
pub const PEER_ENTRIES_MAX: usize = 262_141;

/// Bytes of a snapshot for a peer. They are never held as a whole, so this only stops a nonsensical length; C
/// 1.18.7 takes no more than [`PEER_PAYLOAD_BYTES_MAX`], releases before it set no limit.
pub const PEER_SNAPSHOT_BYTES_MAX: u64 = 1 << 40;

/// Staleness limit of follower reads, in election timeouts; beyond, reads are refused. Most elections take
/// less, so that reads go on meanwhile; a node without connection stops soon.
pub const READ_AGE_MAX_ELECTION_TIMEOUTS: u32 = 2;

/// The longest promise to a leader that holds a lease; longer ones are neither asked for nor made. A node votes in no
/// election for so long after its start. Later releases must not lower it: they may follow this one on a directory.
pub const PROMISE_MAX: Duration = Duration::from_millis(900);

/// How long a reader may use an old version, whatever memory that keeps; see [`READER_BYTES_MAX`].
pub const READER_AGE_MAX: Duration =
    Duration::from_millis(dqlite_formats::settings::OLD_READER_GRACE_MS.default);

/// Bytes of replaced pages per database that readers older than [`READER_AGE_MAX`] may keep in memory, or a
/// quarter of the database where that is more; beyond, the oldest readers are interrupted.
pub const READER_BYTES_MAX: u64 = dqlite_formats::settings::OLD_READER_MIB_MAX.default << 20;

/// How long the client of a node with a memory budget may read nothing of a dump; then that is broken off.
pub const DUMP_IDLE_MAX: Duration = Duration::from_secs(30);

/// Bytes of a leader's snapshot that have arrived and wait to be stored; with more, the connection is not
/// read.
pub const INTAKE_BYTES_MAX: usize = 4 << 20;

/// How long a peer may take no bytes of a snapshot, or not answer to all of it, before it is sent anew: C's.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a snapshot that did not reach a peer; doubled with each failure in a row, up to
/// [`SNAPSHOT_RETRY_MAX`].
pub const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);

/// The longest pause between two snapshots for a peer that does not get them, and between two that are made
/// for a peer and fail.
pub const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(32);

/// Speed that a peer needs to install a snapshot: its timeout grows by a second for each so many bytes, since
/// it has to write, read and check them.
pub const SNAPSHOT_INSTALL_BYTES_PER_SECOND: u64 = 4 << 20;

/// Threads that send DESCRIBE to other nodes at the same time, for one purpose; more nodes take turns.
pub const INQUIRY_THREADS_MAX: usize = 64;

/// Connections that a leader keeps for role management, each with up to four descriptors. Further members are dialled in
/// every round.
pub const KEPT_CONNECTIONS_MAX: usize = 64;

/// Threads that wait for the DESCRIBE answer of one silent node; with so many, it gets no further request.
pub const INQUIRIES_PER_SERVER_MAX: usize = 2;

/// Address space that is released when an allocation fails, so that the process lives on while statements are
/// refused: enough for the memory that the commit of the largest transaction takes beside its pages.
pub const MEMORY_RESERVE_BYTES: usize = 32 << 20;

/// Page buffers of 4 KiB that the process keeps for later use; more are freed.
pub const FREE_PAGES_MAX: usize = 8192;

/// Freed bytes of pages after which the allocator must return free memory to the system: it keeps nearly all
/// of it otherwise, for ever.
pub const RECLAIM_BYTES: usize = 32 << 20;

/// Closed SQLite connections that have freed about as much.
pub const RECLAIM_CONNECTIONS: usize = 256;

/// Their memory is returned when at most so many close in a second.
pub const RECLAIM_CLOSES_PER_SECOND: usize = 16;

/// The shortest time between two such calls: the allocator walks through all free memory, and threads that
/// allocate from there wait meanwhile.
pub const RECLAIM_PAUSE: Duration = Duration::from_secs(3);

/// Pages that SQLite allocates for the cache of a new connection. Readers need no more, since they read in place.
/// With fewer, SQLite would allocate none in advance, and twenty at the next read.
pub const CONNECTION_CACHE_PAGES: u32 = 3;

/// The size to which a writer fills SQLite's cache: SQLite's default, as in the C library.
pub const WRITER_CACHE_BYTES: usize = 2000 << 10;

/// A larger cache is released when its transaction ends.
pub const IDLE_CACHE_BYTES_MAX: usize = 128 << 10;

/// The bytes of freed pages that a transaction overwrites with zeros, unless its client sets `secure_delete`. Further
/// ones stay unwritten, and dumps blank them.
pub const ERASED_BYTES_MAX: u64 = 16 << 20;

/// Changed pages that a connection with a smaller cache collects before it writes the first ones to the page store.
pub const CONNECTION_CHANGED_PAGES: u32 = 64;

/// Threads that look for the leader at the same time, one for each node; more nodes are asked when some of
/// these have answered without success.
pub const SERVERS_ASKED_MAX: usize = 64;
