//! The table of settings: the library's environment variables, and the options of `dqlite-node`.
//!
//! A row has a setting's values and default, its variable, its option, or both. From the row come the checks, the
//! option's help, its `DQLITE_NODE_` variable, its key in files, and the value that `dqlite-node` passes to the
//! library. Only the options that locate a node (directory, addresses, certificate) are not here.

mod setting;
mod unit;

use Stored::{Always, Changed};
pub use setting::{Flag, Setting, Stored, Values};
use setting::{name, number, odd, paths, switch, text, words, zero_or};
pub use unit::Unit;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Limit for voters and for stand-bys: the leader sends every write to each of these nodes.
pub const ROLES_MAX: u32 = 99;

/// The smallest memory budget, in MiB.
pub const MEMORY_MIB_MIN: u64 = 16;

/// The largest memory budget, in MiB. On 32-bit systems, the rest of the address space is needed for stacks and
/// transactions.
const MEMORY_MIB_MAX: u64 = if usize::BITS == 32 { 1 << 10 } else { 1 << 20 };

macro_rules! table {
    ($($(#[$comment:meta])* $name:ident = $row:expr;)*) => {
        $($(#[$comment])* pub const $name: Setting = $row;)*

        /// All settings. `--help` lists the options in this order.
        pub const ALL: &[Setting] = &[$($name),*];
    };
}

table! {
    SQLITE_THREADS = words(&["auto", "keep", "lock", "free"]).variable("LIBDQLITE_SQLITE_THREADS");
    SQLITE_MEMORY_STATISTICS = words(&["keep", "off"]).variable("LIBDQLITE_SQLITE_MEMORY_STATISTICS");
    BUSY_TIMEOUT_MS = number(0, HOUR_MS).unit(Unit::Milliseconds).default(10_000)
        .variable("LIBDQLITE_BUSY_TIMEOUT_MS");
    IDLE_TRANSACTION_TIMEOUT_MS = number(0, DAY_MS).unit(Unit::Milliseconds).default(60_000)
        .variable("LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS");
    OLD_READER_GRACE_MS = number(100, DAY_MS).unit(Unit::Milliseconds).default(60_000)
        .variable("LIBDQLITE_OLD_READER_GRACE_MS");
    OLD_READER_MIB_MAX = number(1, 1 << 20).unit(Unit::Mib).default(64)
        .variable("LIBDQLITE_OLD_READER_MIB_MAX");
    STATEMENT_STATISTICS = switch().default(1).variable("LIBDQLITE_STATEMENT_STATISTICS");
    SQL_WORKERS = number(1, 64).default(2).variable("LIBDQLITE_SQL_WORKERS");
    /// For tests, in place of [`MEMORY_MIB`]: the pages of the cache. All snapshots then have page tables.
    TEST_CACHE_PAGES = number(8, 1 << 16).variable("LIBDQLITE_TEST_CACHE_PAGES");
    /// For tests: a transaction with more pages than this enters the log in parts of that size.
    TEST_PART_PAGES = number(1, 1 << 16).variable("LIBDQLITE_TEST_PART_PAGES");
    EXACT_SNAPSHOTS = switch().variable("LIBDQLITE_EXACT_SNAPSHOTS");
    LOCAL_ACCESS = switch().default(1).variable("LIBDQLITE_LOCAL_ACCESS");
    SERVER_REFRESH_MS = number(1, DAY_MS).unit(Unit::Milliseconds).default(30_000)
        .variable("LIBDQLITE_SERVER_REFRESH_MS");
    ROLE_GRACE_MS = number(0, DAY_MS).unit(Unit::Milliseconds).variable("LIBDQLITE_ROLE_GRACE_MS");
    FAILURE_DOMAIN = number(0, u64::MAX).variable("LIBDQLITE_FAILURE_DOMAIN");

    INSECURE = switch().option("insecure", "BOOL", Always,
        "Accept connections from other machines and other users without a certificate: anyone who can connect has \
         full access");
    METRICS = text().variable("LIBDQLITE_METRICS").option("metrics", "HOST:PORT", Always,
        "The HTTP address for /metrics (Prometheus), /readyz and /livez, or off. Choose a local address");
    PAGES = words(&["off", "read", "write"]).variable("LIBDQLITE_PAGES").option("pages", "ACCESS", Always,
        "Access for programs that run SQLite themselves, as with dqlite-run; off by default. With write they can \
         write anything into a database, bypassing SQL's checks. Set it on all nodes: the leader serves them");
    MEMORY_MIB = zero_or(MEMORY_MIB_MIN, MEMORY_MIB_MAX).unit(Unit::Mib)
        .variable("LIBDQLITE_MEMORY_MIB").option("memory", "SIZE", Always,
        "Let databases be larger than memory: keep this much in memory (MiB, or as in 1G; at least 16M) and read \
         the rest from disk. 0 keeps all pages in memory again. Under a cgroup's memory limit the default is \
         nearly half of that");
    READS = words(&["lease", "quorum", "local"]).server_default(1)
        .variable("LIBDQLITE_READS").option("reads", "MODE", Changed,
        "How reads are confirmed; quorum by default, which takes a round trip to a majority. A lease needs none, but \
         returns old rows after a virtual machine was frozen together with its clocks. With local a follower also \
         holds a lease, for programs on its directory, and commits wait for it. Set it on all nodes");
    DEFENSIVE = switch().variable("LIBDQLITE_DEFENSIVE").option("defensive", "BOOL", Changed,
        "Refuse SQL that could damage its database: writes to the schema table, and to the shadow tables of \
         virtual tables. Set it on all nodes: the leader runs the SQL");
    /// The defaults for voters and stand-bys are those of go-dqlite's `app` package.
    VOTERS = odd(ROLES_MAX as u64).default(3).option("voters", "COUNT", Changed,
        "How many nodes vote, an odd number: 3 survive one failure, 5 survive two. The default is 3, or the \
         number of the cluster that the node joins. Change it on all nodes: the leader's value applies");
    STANDBYS = number(0, ROLES_MAX as u64).default(3).option("standbys", "COUNT", Changed,
        "How many further nodes keep the data, ready to replace a voter. The default and changes are as for \
         --voters");
    /// The library gets the name's number, as [`FAILURE_DOMAIN`].
    FAILURE_DOMAIN_NAME = name(255).option("failure-domain", "NAME", Changed,
        "A name or number shared by nodes that may fail together, as in one rack or zone; 0 by default. Votes \
         are spread over the domains");
    /// The library gets [`ROLE_GRACE_MS`]. The default allows for a reboot; a longer time would leave a cluster
    /// without a reserve for longer after a real loss.
    ROLE_GRACE = number(0, DAY_MS / 1000).unit(Unit::Seconds).default(60)
        .option("role-grace", "DURATION", Changed,
        "How long a node may be down before another one gets its role (seconds, or as in 5m); 60 by default. \
         Set it on all nodes");
    NETWORK_LATENCY_MS = number(0, HOUR_MS).unit(Unit::Milliseconds)
        .variable("LIBDQLITE_NETWORK_LATENCY_MS").option("network-latency", "DURATION", Changed,
        "The one-way latency between nodes (ms, or as in 0.5s), for slow links; the election timeout becomes \
         15 times this, but at least the default of 3 s. Set it on all nodes");
    NEVER_VOTE = switch().variable("LIBDQLITE_NEVER_VOTE").option("never-vote", "BOOL", Changed,
        "Keep this node a stand-by or a spare, as for a remote site or a weak machine. The cluster needs enough \
         other nodes for its --voters");
    /// The minimum is twice the interval at which an unreachable member reports to the leader that it is running.
    FORGET_AFTER = zero_or(10, 365 * DAY_MS / 1000).unit(Unit::Seconds)
        .variable("LIBDQLITE_FORGET_AFTER").option("forget-after", "DURATION", Changed,
        "Remove members that have been silent for this long, such as 1h, once they have no vote; 0, the default, \
         removes none. A removed node needs an empty directory to join again. Set it on all nodes");
    LEAD = words(&["any", "prefer", "avoid"]).variable("LIBDQLITE_LEAD").option("lead", "CHOICE", Changed,
        "Whether this node should be the leader; any by default. The order is prefer, any, avoid. The leader \
         hands over to a voter that ranks higher, once that voter has been healthy for a minute. \
         Elections are not affected");
    EXACT_NULLS = switch().server_default(1)
        .variable("LIBDQLITE_EXACT_NULLS").option("exact-nulls", "BOOL", Changed,
        "Send NULL in BOOLEAN and date columns as NULL; true by default. With false, drivers get false or an empty \
         text, as from the C library. Set it on all nodes");
    KEEP_LOG_MIB = number(0, 1 << 20).unit(Unit::Mib).default(256).variable("LIBDQLITE_KEEP_LOG_MIB");
    KEEP_LOG_FOR = number(0, 365 * DAY_MS / 1000).unit(Unit::Seconds)
        .variable("LIBDQLITE_KEEP_LOG_FOR").option("keep-log-for", "DURATION", Changed,
        "Keep commits in the log for this long, such as 12h, while disk space is ample, so that a stopped feed or \
         archiver can resume. By default the last 8,192 stay, up to 256 MiB. Set it on all nodes");
    SLOW_STATEMENT_MS = number(0, DAY_MS).unit(Unit::Milliseconds).default(5000)
        .variable("LIBDQLITE_SLOW_STATEMENT_MS").option("slow-statement", "DURATION", Changed,
        "Log statements that take this long, and transactions that hold the write lock this long (ms, or as in 2s); \
         5s by default, 0 for none. Set it on all nodes: the leader runs the SQL");
    EXTENSION = paths(64).option("extension", "PATH", Changed,
        "Load this SQLite extension into every connection, or off. Repeat the option for several, or separate them \
         with commas. Set it on all nodes: the leader runs the SQL");
    ARCHIVE = text().option("archive", "LOCATION", Changed,
        "Store every commit in this directory or in s3://BUCKET/PREFIX, or off. Set it on all nodes: one writes, \
         and the others stand by");
    ARCHIVE_INTERVAL = text().option("archive-interval", "DURATION", Changed,
        "The time within which a commit is in the archive; 1s by default");
    ARCHIVE_KEEP_FOR = text().option("archive-keep-for", "DURATION", Changed,
        "How far back the archive can restore every moment; 7d by default");
    ARCHIVE_RECIPIENT = text().option("archive-recipient", "KEY,...", Changed,
        "Encrypt the archive for these public keys, which age-keygen makes, or off");
    ARCHIVE_READ_BACK = switch().default(1).option("archive-read-back", "BOOL", Changed,
        "Slowly read back what a restore needs, and replace corrupt objects; true by default. Turn it off where \
         downloads are expensive");
    RESTORE_IF_EMPTY = switch().option("restore-if-empty", "BOOL", Changed,
        "When --peers or --new-cluster creates a cluster, restore it from --archive first. While the archive \
         cannot be read, the node waits");
    RESTORE_FROM = text().option("restore-from", "LOCATION", Changed,
        "As --restore-if-empty, but from this archive, which is only read; or off. For a rehearsal or a staging \
         cluster");
    RESTORE_IDENTITY = text().option("restore-identity", "FILE", Changed,
        "The file with the secret key of an encrypted archive, for --restore-if-empty and --restore-from");
    /// A word's position is its number in `LIBDQLITE_TRACE`, which the library reads once for the whole process.
    LOG_LEVEL = words(&["trace", "debug", "info", "warn", "error"]).synonym("warning", "warn").default(2)
        .option("log-level", "LEVEL", Changed, "The least severe messages to log; info by default");
}
