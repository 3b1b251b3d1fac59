//! Limits: the value of each, its reason, and what happens when it is reached.

use std::time::Duration;

/// Whether the process has only 2 to 4 GiB of address space. Limits on memory use are lower in that case. Limits on
/// messages and files are not, because all members of a cluster must agree on them.
pub const IS_32_BIT: bool = usize::BITS == 32;

/// The largest body of a client request, in bytes. SQLite itself refuses values and statements above
/// 1,000,000,000 bytes; a longer message closes the connection before it is buffered.
pub const CLIENT_REQUEST_BYTES_MAX: u64 = 1_073_741_824;

pub use dqlite_formats::protocol::request::DATABASE_NAME_BYTES_MAX;
pub use dqlite_formats::protocol::rows::ROWS_MESSAGE_BYTES;

/// The longest address that a connecting node may report for itself, in bytes. A longer one closes the connection. It
/// needs a limit because any client can send one, and it is kept for responses even after the connection ends.
pub const ADDRESS_BYTES_MAX: usize = 4096;

/// Bytes that a client may pipeline while its request is being served. Beyond that, its socket is not read until the
/// response is sent. This is enough to see an interrupt that follows any ordinary pipeline.
pub const CLIENT_PIPELINE_BYTES_MAX: usize = 1 << 20;

/// Connections of a node on which a database may be opened; on further ones OPEN fails with code 14. Each takes 50 KiB.
pub const CONNECTIONS_MAX: usize = if IS_32_BIT { 8192 } else { 65_536 };

/// File descriptors below the limit of the process that such connections leave free, or a quarter of the limit where
/// that is less. They are for the log, snapshots, other nodes and the program itself.
pub const RESERVED_DESCRIPTORS: u64 = 128;

/// Returns the number of reserved descriptors for a process whose descriptor limit is `limit`.
pub fn reserved_descriptors(limit: u64) -> u64 {
    RESERVED_DESCRIPTORS.min(limit / 4)
}

/// Whether this descriptor is in the reserved range. This works because the system assigns the lowest free number.
pub fn is_reserved_descriptor(descriptor: u64, limit: u64) -> bool {
    descriptor >= limit - reserved_descriptors(limit)
}

/// Connections accepted beyond [`CONNECTIONS_MAX`] or within the descriptor reserve, since they may come from peers or
/// only query the cluster. Beyond this, the oldest is closed. Under a low descriptor limit they get an eighth of the
/// reserve.
pub const OVERFLOW_CONNECTIONS_MAX: usize = 16;

/// Prepared statements of one connection; one more fails with code 18 until the client finalizes some.
pub const PREPARED_STATEMENTS_MAX: u32 = 65_536;

/// How long a statement may run if its interrupt arrived together with it. A short statement thus returns all its rows,
/// as in the C library.
pub const EARLY_INTERRUPT_GRACE: Duration = Duration::from_secs(1);

/// How long a writer waits for the write lock when the program set no busy timeout; then code 5.
pub const BUSY_TIMEOUT: Duration = Duration::from_millis(dqlite_formats::settings::BUSY_TIMEOUT_MS.default);

/// How long an autocommit statement runs before an explicit busy timeout applies to the writers queued behind it. Short
/// writes stay below this even on a busy machine.
pub const LONG_STATEMENT: Duration = Duration::from_millis(500);

/// How long a program that polls for the write lock keeps its place in the queue. Between two attempts, SQLite's busy
/// handler sleeps twice for up to 100 ms. The remainder allows for a distant or loaded machine.
pub const WRITER_PLACE_KEPT: Duration = Duration::from_secs(1);

/// How long the first read of a transaction that is expected to write waits to reserve the write lock. After that it
/// reads without the lock. This is enough for 160 such transactions if replication takes 12 ms.
pub const RESERVATION_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a transaction with a reservation may block other writers without writing. After that, they go first.
pub const RESERVATION_MAX: Duration = Duration::from_secs(1);

/// Like [`RESERVATION_MAX`], but for the idle time between two statements. It also limits how long a reservation waits
/// for an idle transaction, which may belong to the same program.
pub const RESERVATION_IDLE_MAX: Duration = Duration::from_millis(250);

/// Memory for recording a transaction's reads before its first write. Beyond it, the transaction is refused if another
/// one commits first.
pub const REFRESH_BYTES_MAX: usize = 256 << 10;

/// The most pages that are recorded for one such read.
pub const READ_PAGES_MAX: usize = 4096;

/// Limits on re-running a transaction's reads while other writers wait. Each call of the progress handler represents
/// 1,000 SQLite instructions, and also checks the CPU time.
pub const REFRESH_PROGRESS_CALLS_MAX: u64 = 250;
pub const REFRESH_CPU_MAX: Duration = Duration::from_millis(50);

/// First statements of refused transactions that one database remembers. Beyond this, the oldest is forgotten.
pub const CONTENDED_STATEMENTS_MAX: usize = 256;

/// In-flight proposals per database. Beyond this, finished transactions wait and are merged into one proposal. With a
/// much lower limit, a transaction on a slow network would wait most of a round trip before its own began.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 16;

/// Finished transactions of one database that wait for the next short statement, to share its sync.
pub const BURST_TRANSACTIONS_MAX: usize = 16;

/// Pages of one merged FRAMES entry; a single transaction may hold more.
pub const GROUP_PAGES_MAX: usize = 256;

/// Bytes of changed pages that a write set holds before it stages them. With a memory budget they then go to the page
/// file, and the transaction enters the log in parts.
pub const STAGED_ABOVE_BYTES: u64 = 32 << 20;

/// Bytes of pages in one part of a transaction. Eight such entries fill a segment.
pub const PART_BYTES: usize = (1 << 20) - (16 << 10);

/// Parts that are read and not yet committed. An entry of another database waits behind these at most.
pub const PARTS_IN_FLIGHT_MAX: usize = 4;

/// Bytes of finished transactions that are not yet committed, per database. Beyond this, no write lock is
/// granted.
pub const SPECULATIVE_BYTES_MAX: usize = 64 << 20;

/// Finished transactions that are not yet committed, per database. Beyond this, no write lock is granted.
pub const SPECULATIVE_TRANSACTIONS_MAX: usize = 4096;

/// Page bytes of one entry on a node that is the only voter. A larger transaction needs parts. Members added later
/// receive a snapshot in place of any entry that is too large for a message.
pub const TRANSACTION_BYTES_MAX: u64 = if IS_32_BIT { REPLICATED_TRANSACTION_BYTES_MAX } else { 1 << 30 };

/// Page bytes of one entry if there are other voters. A larger transaction needs parts. The entry fits
/// [`BACKLOG_BYTES_MAX`] even with the smallest page size, where page numbers take the most space.
pub const REPLICATED_TRANSACTION_BYTES_MAX: u64 = 488 << 20;

/// Total bytes of uncommitted entries if there are other voters. Further proposals wait for commits. A new leader has
/// to send all uncommitted entries in one message, including those from elections and membership changes.
pub const BACKLOG_BYTES_MAX: u64 = PEER_PAYLOAD_BYTES_MAX - (4 << 20);

/// The maximum number of uncommitted entries, which must also fit in one message.
pub const BACKLOG_ENTRIES_MAX: u64 = PEER_ENTRIES_MAX as u64 - 1024;

/// Payload bytes of recent log entries kept in memory; older ones are read from the segments. This is part of the 64
/// MiB that a node may use beyond the size of its databases.
pub const LOG_CACHE_BYTES_MAX: usize = 16 << 20;

/// Payload bytes in memory above which a follower with a memory budget reads no more while its log is written.
pub const UNWRITTEN_BYTES_MAX: usize = 2 * LOG_CACHE_BYTES_MAX;

/// The size of a log segment file in bytes, as in the C library.
pub const SEGMENT_BYTES: u64 = 8 << 20;

/// Bytes of pages that a starting node may keep beyond its memory budget while the page file is full.
pub const BUDGET_EXCESS_BYTES_MAX: u64 = 32 << 20;

/// How long a writer waits while write locks are paused because earlier writes have not reached the disk or a majority.
/// It then fails with code 5. If the busy timeout is longer, that applies instead.
pub const WRITER_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Entries of one batch on disk. The C library treats a larger count as corruption.
pub const BATCH_ENTRIES_MAX: u64 = 262_144;

/// Bytes of entries that share one sync. A larger amount, as during catch-up, is written in several parts.
pub const WRITE_BYTES_MAX: usize = 4 << 20;

/// The length of an encoded configuration in a snapshot's metadata, in bytes.
pub const CONFIGURATION_BYTES_MAX: u64 = 1 << 20;

/// Bytes of pages that an inspection of a data directory keeps in memory, once for the snapshot and once for the log.
pub const INSPECTION_BYTES: usize = 8 << 20;

/// Memory of the compiled statements that a connection keeps for reuse; beyond it the least recently used ones go.
pub const STATEMENT_CACHE_BYTES_MAX: usize = 512 << 10;

/// Statements kept per connection for reuse.
pub const STATEMENT_CACHE_COUNT_MAX: usize = 128;

/// The stack size of threads that run SQL, in bytes. Only the touched part uses memory. In addition to
/// [`SQL_STACK_COMPILING_MAX`], it holds 3,500 nesting levels, or a pattern of 25,000 wildcards, which needs 3.1 MiB.
pub const SQL_STACK_BYTES: usize = 8 << 20;

/// The stack usage up to which SQLite may start to compile another trigger, cascade or subquery, or to run a virtual
/// table's statement. Beyond it, the statement is refused. The remaining stack is for unchecked recursion.
pub const SQL_STACK_COMPILING_MAX: usize = 4 << 20;

/// The stack for each keyword, operator or parenthesis of a statement and its schema. Without address space for that,
/// the statement fails with code 7. SQLite 3.34 to 3.53 uses up to 550 bytes on x86-64.
pub const SQL_STACK_BYTES_PER_LEVEL: usize = 1 << 10;

/// Common table expressions in one statement. SQLite needs quadratic time for them, and cannot be interrupted meanwhile.
/// A chain of this length takes about a minute.
pub const COMMON_TABLES_MAX: usize = 20_000;

/// The largest stack for recursion that is not proportional to the length of a text.
pub const SQL_STACK_SPARE_MAX: usize = if IS_32_BIT { 64 << 20 } else { 4096_usize.saturating_mul(1 << 20) };

/// A thread keeps a mapped stack for its next statement, unless more than this was used.
pub const SQL_STACK_KEPT_MAX: usize = if IS_32_BIT { 32 << 20 } else { 64 << 20 };

/// The depth of one expression: SQLite's usual limit, whatever it was built with.
pub const SQL_EXPRESSION_DEPTH_MAX: u16 = 1000;

/// Statement texts whose typical duration the node remembers. Beyond this, it forgets them all and starts again.
pub const STATEMENT_COSTS_MAX: usize = 4096;

/// Statements that the event loop runs one after another before it reads sockets again.
pub const INLINE_PER_TURN_MAX: usize = 64;

/// Bytes that the event loop writes to one client before it serves the others again. Otherwise a client that reads
/// fast enough would block them for as long as a dump takes.
pub const FLUSH_PER_TURN_BYTES: usize = 256 << 10;

/// The SQL threads of a node, each with a stack of [`SQL_STACK_BYTES`]. Only statements that block or never end take this many,
/// unless the machine has as many processors. At the limit, work waits for a statement to end.
pub const SQL_THREADS_MAX: usize = if IS_32_BIT { 24 } else { 512 };

/// The target size of an append to a lagging peer, in bytes. It is exceeded if the entries cannot be split.
pub const APPEND_BYTES: u64 = 4 << 20;

/// Bytes of entries in flight to one peer, above which no more are read from disk for it.
pub const APPEND_BYTES_IN_FLIGHT: u64 = 8 << 20;

/// Nodes, members or not, whose reply address is remembered. Beyond this, the addresses are forgotten and learnt again
/// from the next messages.
pub const CALLERS_MAX: usize = 1024;

/// The time after which a node tries again to write to a full disk.
pub const DISK_SPACE_RETRY: Duration = Duration::from_secs(1);

/// A handover or a stop does not wait for a program's transaction that has been idle this long, since it may stay open
/// for hours.
pub const DRAIN_IDLE_MAX: Duration = Duration::from_secs(2);

/// The delay before retrying a log read that failed for lack of descriptors, threads or memory.
pub const LOG_READ_RETRY: Duration = Duration::from_secs(1);

/// Memory of all temporary files of the process together; larger ones go to an unlinked file on disk.
pub const TEMPORARY_BYTES_MAX: usize = 64 << 20;

/// The memory limit for the journals of transactions and savepoints, so that rows can be deleted on a full disk.
pub const UNDO_BYTES_MAX: usize = 2 << 30;

/// The same once a node of the process has a memory budget. It holds the largest transaction that is not staged.
pub const BUDGETED_UNDO_BYTES_MAX: usize = 40 << 20;

/// Bytes of finished rows messages that a query gathers before it stops for them to be written.
pub const ROWS_BATCH_BYTES: usize = 64 << 10;

/// Bytes of rows that are buffered until an autocommit statement has finished. Beyond this, it fails with code 18.
pub const HELD_ROWS_BYTES_MAX: usize = 64 << 20;

/// Bytes that may wait for one peer; entries beyond count as lost, and the leader sends them again when the
/// peer answers. A single message may be larger.
pub const PEER_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Messages that may wait for one peer. Beyond this, the oldest is dropped.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 1024;

/// Messages that stay queued for a peer after a failed connection attempt, as in the C library.
pub const PEER_KEPT_MESSAGES: usize = 3;

/// The pause after a failed attempt to connect to a peer; doubled with each failure in a row, up to
/// [`PEER_DIAL_RETRY_MAX`].
pub const PEER_DIAL_RETRY: Duration = Duration::from_millis(100);

/// The longest pause between two attempts to connect to a peer. The C library always waits a second, but a restarted
/// node hears nothing from its leader during the pause, and a refused attempt is very cheap.
pub const PEER_DIAL_RETRY_MAX: Duration = Duration::from_millis(500);

/// How long a peer is dialled for queued messages. Raft messages of that age have been superseded. Without this limit,
/// a peer would be dialled for as long as it is a member, even if there were no new messages.
pub const PEER_MESSAGE_AGE_MAX: Duration = Duration::from_secs(30);

/// The pause before redialling a peer that has closed its side while one message is queued, as in the C library.
pub const PEER_CLOSED_PAUSE: Duration = Duration::from_secs(1);

/// Peers for which channels are kept. Beyond this, the least recently used one is closed.
pub const PEER_CHANNELS_MAX: usize = 256;

/// Concurrent attempts to connect to peers; any further attempt fails at once. The host's connect function may hang.
pub const PEER_DIALS_MAX: usize = 64;

/// Concurrent connection attempts above which only known members are dialled. Any peer that connects can name a reply
/// address, and dialling those must not delay members.
pub const STRANGER_DIALS_MAX: usize = 16;

/// Inbound connections per node: one for messages, one for a snapshot, and a few that have died unnoticed. Beyond this,
/// the one that has been silent longest is closed.
pub const PEER_INBOUND_PER_ID_MAX: usize = 8;

/// Total inbound connections from nodes that are not known members. Beyond this, the one that has been silent longest
/// is closed. They must be allowed because a node that is being added, or has no log yet, knows no members.
pub const STRANGER_INBOUND_MAX: usize = 64;

/// How long sent bytes may stay unacknowledged by TCP before a peer connection, or a connection attempt, counts as
/// broken. By default the system waits 15 minutes, and stays silent for a minute or two after the network recovers.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The longest header of a peer message, in bytes. A longer one closes the connection, as in C 1.18.7.
pub const PEER_HEADER_BYTES_MAX: u64 = 4 << 20;

/// Total bytes of the entries in a peer message. C 1.18.7 closes a connection that announces more, and would do so on
/// every retry. So this library never sends more, and closes such a connection too.
pub const PEER_PAYLOAD_BYTES_MAX: u64 = 524_288_000;

/// Entries in a peer message: as many as fit into [`PEER_HEADER_BYTES_MAX`].
pub const PEER_ENTRIES_MAX: usize = 262_141;

/// The size of a snapshot sent to a peer. Snapshots are streamed, so this only rejects absurd lengths. C 1.18.7 accepts
/// at most [`PEER_PAYLOAD_BYTES_MAX`], and earlier releases have no limit.
pub const PEER_SNAPSHOT_BYTES_MAX: u64 = 1 << 40;

/// The staleness limit of follower reads, in election timeouts. Most elections are shorter, so reads continue during
/// them, but a disconnected node soon refuses reads.
pub const READ_AGE_MAX_ELECTION_TIMEOUTS: u32 = 2;

/// The longest time for which a follower promises its leader not to vote. Promises are not stored, so a node also does
/// not vote for this long after it starts. Later releases must not lower the value, because they may start on a
/// directory whose previous process made such a promise.
pub const PROMISE_MAX: Duration = Duration::from_millis(900);

/// How long a reader may use an old version, regardless of how much memory it pins; see [`READER_BYTES_MAX`].
pub const READER_AGE_MAX: Duration =
    Duration::from_millis(dqlite_formats::settings::OLD_READER_GRACE_MS.default);

/// Bytes of replaced pages per database that readers older than [`READER_AGE_MAX`] may keep in memory, or a
/// quarter of the database where that is more. Beyond this, the oldest readers are interrupted.
pub const READER_BYTES_MAX: u64 = dqlite_formats::settings::OLD_READER_MIB_MAX.default << 20;

/// On a node with a memory budget, a dump is aborted if its client reads nothing for this long.
pub const DUMP_IDLE_MAX: Duration = Duration::from_secs(30);

/// Bytes of a leader's snapshot that have arrived and wait to be stored. Beyond this, the connection is not
/// read.
pub const INTAKE_BYTES_MAX: usize = 4 << 20;

/// A snapshot is sent again if the peer accepts no bytes, or does not acknowledge the complete snapshot, for this long.
/// The value is the C library's.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a snapshot that did not reach a peer; doubled with each failure in a row, up to
/// [`SNAPSHOT_RETRY_MAX`].
pub const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);

/// The longest pause between attempts to send a peer a snapshot, or to create one for it.
pub const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(32);

/// The slowest expected rate at which a peer writes, reads and checks a snapshot. The timeout for the installation
/// grows with the snapshot's size at this rate.
pub const SNAPSHOT_INSTALL_BYTES_PER_SECOND: u64 = 4 << 20;

/// Threads that send DESCRIBE to other nodes at the same time, for one purpose; more nodes take turns.
pub const REQUEST_THREADS_MAX: usize = 64;

/// Connections that a leader keeps for role management, each with up to four descriptors. Further members are dialled in
/// every round.
pub const KEPT_CONNECTIONS_MAX: usize = 64;

/// Threads that may wait for one unresponsive node to answer DESCRIBE. At the limit, it is sent no further request.
pub const REQUESTS_PER_SERVER_MAX: usize = 2;

/// Address space that is released when an allocation fails, so that the process survives while statements are refused.
/// With [`LAST_RESORT_BYTES`], it covers what committing the largest transaction needs in addition to its pages.
pub const MEMORY_RESERVE_BYTES: usize = 24 << 20;

/// The heap for this library's small allocations after others have taken the reserve. If it is full too, the process ends.
pub const LAST_RESORT_BYTES: usize = 8 << 20;

/// Page buffers of 4 KiB that the process keeps for later use; more are freed.
pub const FREE_PAGES_MAX: usize = 8192;

/// Those that stay when the memory of closed connections is returned. A busy node soon needs them again. It would allocate
/// them in other arenas, and their old places lie between pages in use, so they stay resident.
pub const FREE_PAGES_KEPT: usize = 4096;

/// Bytes of freed pages after which the allocator is asked to return memory to the system. Otherwise it would keep
/// nearly all of it forever.
pub const RECLAIM_BYTES: usize = 32 << 20;

/// The number of closed SQLite connections that frees about [`RECLAIM_BYTES`].
pub const RECLAIM_CONNECTIONS: usize = 256;

/// The memory of closed connections is returned only while at most this many close per second.
pub const RECLAIM_CLOSES_PER_SECOND: usize = 16;

/// The shortest time between two requests to return memory. Each makes the allocator scan all free memory, which blocks
/// threads that allocate from it.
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
