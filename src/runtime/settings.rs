//! Environment variables: settings beside the C API, read once when a node is created.
//!
//! | Variable | Values | Default |
//! |---|---|---|
//! | `LIBDQLITE_SQLITE_THREADS` | `auto`, `keep`, `lock`, `free` | `auto` |
//! | `LIBDQLITE_BUSY_TIMEOUT_MS` | milliseconds a writer waits when the program set no busy timeout | 10000 |
//! | `LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS` | milliseconds a transaction may idle with the write lock while others wait; 0: for ever | 60000 |
//! | `LIBDQLITE_OLD_READER_GRACE_MS` | milliseconds a reader may stay on an old version whatever that keeps in memory | 60000 |
//! | `LIBDQLITE_OLD_READER_MIB_MAX` | MiB of replaced pages per database that older readers may keep; beyond they are interrupted | 64 |
//! | `LIBDQLITE_SQL_WORKERS` | threads that run SQL while statements are short, 1 to 64 | 2 |
//! | `LIBDQLITE_MEMORY_MIB` | MiB that the pages of all databases may take in memory, 16 at least; others are kept in a file; 0: all in memory | 256 in disk mode, with page tables, and on 32 bits; else 0 |
//! | `LIBDQLITE_TEST_CACHE_PAGES` | for tests, in place of the one before: pages of the cache; all snapshots have page tables | none |
//! | `LIBDQLITE_PAGES` | `off`, `read`, `write`: what programs may do that run SQLite themselves | `off` |
//! | `LIBDQLITE_READS` | `lease`, `quorum`: how a leader confirms reads | `lease` |
//! | `LIBDQLITE_DEFENSIVE` | `0`, `1`: whether SQL is refused that could damage its database | 0 |
//! | `LIBDQLITE_EXACT_SNAPSHOTS` | `0`, `1`: whether the program's threshold counts exactly for large snapshots too | 0 |
//! | `LIBDQLITE_NETWORK_LATENCY_MS` | the network latency, unless the program sets one; 0: the default timeouts | 0 |
//! | `LIBDQLITE_METRICS` | `ADDR:PORT` or `@NAME` of the metrics endpoint (HTTP) | none |
//! | `LIBDQLITE_SERVER_REFRESH_MS` | milliseconds from one refresh of a server's list of servers to the next | 30000 |
//! | `LIBDQLITE_ROLE_GRACE_MS` | milliseconds an absent node keeps its role although another could take it; unless 0, a handover keeps the vote | 0 |
//! | `LIBDQLITE_NEVER_VOTE` | `0`, `1`: whether role management keeps this node from being a voter | 0 |
//! | `LIBDQLITE_EXACT_NULLS` | `0`, `1`: whether all clients get NULL as NULL in columns of dates and booleans | 0 |
//! | `LIBDQLITE_FAILURE_DOMAIN` | the failure domain, unless the program sets one | 0 |
//!
//! Four variables are also read under an older name, see [`ALIASES`].

use std::ops::RangeInclusive;
use std::time::Duration;

use super::net::address::parse_bind;
use crate::base::{SLOT_BYTES, limits};
use crate::consensus::Reads;
use crate::node::clients::pages::PagesAccess;
use crate::node::clients::reader_limits::ReaderLimits;
use crate::pages::MemoryBudget;
use crate::sqlite::threads;

/// The smallest and the largest memory budget, in MiB.
const MEMORY_MIB: RangeInclusive<usize> = 16..=limits::MEMORY_MIB_MAX;

/// Variables and the names that an earlier release gave them. An alias is read if the variable is not set.
const ALIASES: [(&str, &str); 4] = [
    ("LIBDQLITE_BUSY_TIMEOUT_MS", "LIBDQLITE_WRITER_PATIENCE_MS"),
    ("LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS", "LIBDQLITE_SLOT_IDLE_MS"),
    ("LIBDQLITE_OLD_READER_GRACE_MS", "LIBDQLITE_READER_AGE_MS"),
    ("LIBDQLITE_OLD_READER_MIB_MAX", "LIBDQLITE_READER_OLD_MIB"),
];

/// Where the pages of databases are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemorySetting {
    /// In memory, unless the directory has page tables: a lost variable must not load ten gigabytes.
    Unset,
    /// In memory. Page tables are replaced, so that the C library can start on the directory.
    Unlimited,
    Budget(MemoryBudget),
}

impl MemorySetting {
    fn parse(value: &str) -> Result<Self, String> {
        match value.parse() {
            Ok(0) => Ok(Self::Unlimited),
            Ok(mib) if MEMORY_MIB.contains(&mib) => {
                Ok(Self::Budget(MemoryBudget::new(mib.saturating_mul(1 << 20))))
            }
            _ => {
                let (min, max) = MEMORY_MIB.into_inner();
                Err(format!(
                    "LIBDQLITE_MEMORY_MIB: 0 or a number from {min} to {max} expected, found '{value}'"
                ))
            }
        }
    }

    /// For tests: a cache of so many pages, and a page table in each snapshot.
    #[must_use]
    pub fn with_cache_pages(pages: usize) -> Self {
        Self::Budget(MemoryBudget { bytes: (pages * 4).div_ceil(3) * SLOT_BYTES, table_above: 0 })
    }

    /// The program asks for a budget. The environment goes first.
    pub fn enable_disk_mode(&mut self) {
        if *self == Self::Unset {
            *self = Self::Budget(MemoryBudget::DEFAULT);
        }
    }
}

/// The settings of one node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How to deal with SQLite's threading mode.
    pub sqlite_threads: threads::Setting,
    /// Busy timeout of writers when the program set none.
    pub busy_timeout: Duration,
    /// How long a transaction may idle with the write lock while others wait.
    pub idle_transaction_timeout: Option<Duration>,
    /// Limits for readers of old versions.
    pub readers: ReaderLimits,
    /// Threads that run SQL while statements are short.
    pub sql_workers: usize,
    pub memory: MemorySetting,
    /// What clients may do with pages.
    pub pages: PagesAccess,
    /// How a leader confirms reads.
    pub reads: Reads,
    /// Whether SQL is refused that could damage its database.
    pub defensive: bool,
    /// Whether the program's threshold counts exactly for large snapshots too.
    pub exact_snapshots: bool,
    /// The network latency in milliseconds, unless the program sets one.
    pub network_latency_ms: Option<u32>,
    /// Address of the metrics endpoint.
    pub metrics: Option<String>,
    /// Time between two refreshes of a managed server's list of servers.
    pub server_refresh: Duration,
    /// How long an absent node keeps its role although another could take it.
    pub role_grace: Duration,
    /// Whether role management keeps this node from being a voter.
    pub never_votes: bool,
    /// Whether all clients get NULL as NULL in columns of dates and booleans.
    pub exact_nulls: bool,
    /// The failure domain, unless the program sets one.
    pub failure_domain: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sqlite_threads: threads::Setting::Auto,
            busy_timeout: limits::BUSY_TIMEOUT,
            idle_transaction_timeout: Some(limits::IDLE_TRANSACTION_TIMEOUT),
            readers: ReaderLimits::default(),
            sql_workers: 2,
            memory: MemorySetting::Unset,
            pages: PagesAccess::Off,
            reads: Reads::default(),
            defensive: false,
            exact_snapshots: false,
            network_latency_ms: None,
            metrics: None,
            server_refresh: Duration::from_secs(30),
            role_grace: Duration::ZERO,
            never_votes: false,
            exact_nulls: false,
            failure_domain: 0,
        }
    }
}

impl Settings {
    /// Reads the variables through `lookup`, usually from the process's environment.
    ///
    /// # Errors
    /// The value of a variable is not valid: the text names it and the valid values.
    pub fn read(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let mut settings = Self::default();
        if let Some(value) = lookup("LIBDQLITE_SQLITE_THREADS") {
            settings.sqlite_threads = threads::Setting::parse(&value).ok_or_else(|| {
                format!("LIBDQLITE_SQLITE_THREADS: auto, keep, lock or free expected, found '{value}'")
            })?;
        }
        if let Some(ms) = number(&lookup, "LIBDQLITE_BUSY_TIMEOUT_MS", 0, 3_600_000)? {
            settings.busy_timeout = Duration::from_millis(ms);
        }
        if let Some(ms) = number(&lookup, "LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS", 0, 86_400_000)? {
            settings.idle_transaction_timeout = (ms > 0).then(|| Duration::from_millis(ms));
        }
        if let Some(ms) = number(&lookup, "LIBDQLITE_OLD_READER_GRACE_MS", 100, 86_400_000)? {
            settings.readers.age = Duration::from_millis(ms);
        }
        if let Some(mib) = number(&lookup, "LIBDQLITE_OLD_READER_MIB_MAX", 1, 1 << 20)? {
            settings.readers.bytes = mib << 20;
        }
        if let Some(count) = number(&lookup, "LIBDQLITE_SQL_WORKERS", 1, 64)? {
            settings.sql_workers = usize::try_from(count).unwrap_or(1).min(limits::SQL_THREADS_MAX);
        }
        if let Some(value) = lookup("LIBDQLITE_MEMORY_MIB") {
            settings.memory = MemorySetting::parse(&value)?;
        } else if limits::IS_32_BIT {
            // Else the process would run out of addresses when its cluster's databases grow, and again at each start.
            settings.memory.enable_disk_mode();
        }
        if let Some(pages) = number(&lookup, "LIBDQLITE_TEST_CACHE_PAGES", 8, 1 << 16)? {
            settings.memory = MemorySetting::with_cache_pages(usize::try_from(pages).unwrap_or(8));
        }
        if let Some(value) = lookup("LIBDQLITE_PAGES") {
            settings.pages = PagesAccess::parse(&value)
                .ok_or_else(|| format!("LIBDQLITE_PAGES: off, read or write expected, found '{value}'"))?;
        }
        if let Some(value) = lookup("LIBDQLITE_READS") {
            settings.reads = match value.as_str() {
                "lease" => Reads::Lease,
                "quorum" => Reads::Quorum,
                _ => return Err(format!("LIBDQLITE_READS: lease or quorum expected, found '{value}'")),
            };
        }
        settings.defensive = number(&lookup, "LIBDQLITE_DEFENSIVE", 0, 1)? == Some(1);
        settings.exact_snapshots = number(&lookup, "LIBDQLITE_EXACT_SNAPSHOTS", 0, 1)? == Some(1);
        let latency = number(&lookup, "LIBDQLITE_NETWORK_LATENCY_MS", 0, 3_600_000)?;
        settings.network_latency_ms = latency.and_then(|ms| u32::try_from(ms).ok()).filter(|ms| *ms > 0);
        if let Some(value) = lookup("LIBDQLITE_METRICS").filter(|value| !value.is_empty()) {
            parse_bind(value.as_bytes()).map_err(|error| format!("LIBDQLITE_METRICS: {error}"))?;
            settings.metrics = Some(value);
        }
        if let Some(ms) = number(&lookup, "LIBDQLITE_SERVER_REFRESH_MS", 1, 86_400_000)? {
            settings.server_refresh = Duration::from_millis(ms);
        }
        if let Some(ms) = number(&lookup, "LIBDQLITE_ROLE_GRACE_MS", 0, 86_400_000)? {
            settings.role_grace = Duration::from_millis(ms);
        }
        settings.never_votes = number(&lookup, "LIBDQLITE_NEVER_VOTE", 0, 1)? == Some(1);
        settings.exact_nulls = number(&lookup, "LIBDQLITE_EXACT_NULLS", 0, 1)? == Some(1);
        settings.failure_domain = number(&lookup, "LIBDQLITE_FAILURE_DOMAIN", 0, u64::MAX)?.unwrap_or(0);
        Ok(settings)
    }

    /// The settings of the process's environment.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn from_environment() -> Result<Self, String> {
        Self::read(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }
}

/// Reads a numeric variable or its alias. An error names the one that was set.
fn number(
    lookup: &impl Fn(&str) -> Option<String>,
    name: &str,
    min: u64,
    max: u64,
) -> Result<Option<u64>, String> {
    let aliases = ALIASES.iter().filter(|(current, _)| *current == name).map(|(_, alias)| *alias);
    let found = [name].into_iter().chain(aliases).find_map(|name| Some((name, lookup(name)?)));
    let Some((name, value)) = found else { return Ok(None) };
    match value.parse::<u64>() {
        Ok(number) if (min..=max).contains(&number) => Ok(Some(number)),
        _ => Err(format!("{name}: a number from {min} to {max} expected, found '{value}'")),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MemoryBudget, MemorySetting, Settings};

    #[test]
    fn without_variables_the_defaults_hold() {
        let settings = Settings::read(|_| None).unwrap();
        assert_eq!(settings.busy_timeout, Duration::from_secs(10));
        assert_eq!(settings.idle_transaction_timeout, Some(Duration::from_secs(60)));
        assert_eq!(settings.sql_workers, 2);
    }

    #[test]
    fn a_wrong_value_is_refused_with_what_was_expected_and_found() {
        let refused = Settings::read(|name| (name == "LIBDQLITE_SQL_WORKERS").then(|| "0".to_owned()));
        assert_eq!(refused.unwrap_err(), "LIBDQLITE_SQL_WORKERS: a number from 1 to 64 expected, found '0'");
        let refused = Settings::read(|name| (name == "LIBDQLITE_SQLITE_THREADS").then(|| "x".to_owned()));
        assert_eq!(
            refused.unwrap_err(),
            "LIBDQLITE_SQLITE_THREADS: auto, keep, lock or free expected, found 'x'"
        );
    }

    #[test]
    fn figures_are_told_where_there_is_an_address() {
        let metrics = |value: &str| {
            Settings::read(|name| (name == "LIBDQLITE_METRICS").then(|| value.to_owned()))
                .map(|settings| settings.metrics)
        };
        assert_eq!(metrics("").unwrap(), None);
        for value in ["127.0.0.1:9000", "@name", "[::1]:0"] {
            assert_eq!(metrics(value).unwrap().as_deref(), Some(value));
        }
        assert_eq!(
            metrics("some where").unwrap_err(),
            "LIBDQLITE_METRICS: address: an IP address or the name of a host expected, found 'some where'"
        );
    }

    #[test]
    fn the_variable_for_memory_goes_before_disk_mode() {
        let in_disk_mode = |value: Option<&str>| {
            let mut settings =
                Settings::read(|name| value.filter(|_| name.ends_with("MEMORY_MIB")).map(str::to_owned))?;
            settings.memory.enable_disk_mode();
            Ok::<_, String>(settings.memory)
        };
        assert_eq!(in_disk_mode(None), Ok(MemorySetting::Budget(MemoryBudget::new(256 << 20))));
        assert_eq!(in_disk_mode(Some("16")), Ok(MemorySetting::Budget(MemoryBudget::new(16 << 20))));
        assert_eq!(in_disk_mode(Some("0")), Ok(MemorySetting::Unlimited));
    }

    #[test]
    fn the_memory_budget_fits_the_address_space() {
        let memory = |mib: usize| read(&[("LIBDQLITE_MEMORY_MIB", &mib.to_string())]).map(|it| it.memory);
        let (unset, most) = match usize::BITS {
            32 => (MemorySetting::Budget(MemoryBudget::new(256 << 20)), 1024),
            _ => (MemorySetting::Unset, 1_048_576),
        };
        assert_eq!(read(&[]).unwrap().memory, unset);
        assert_eq!(memory(most), Ok(MemorySetting::Budget(MemoryBudget::new(most << 20))));
        for mib in [15, most + 1] {
            let text =
                format!("LIBDQLITE_MEMORY_MIB: 0 or a number from 16 to {most} expected, found '{mib}'");
            assert_eq!(memory(mib), Err(text));
        }
    }

    fn read(variables: &[(&str, &str)]) -> Result<Settings, String> {
        Settings::read(|name| variables.iter().find(|(set, _)| *set == name).map(|(_, to)| (*to).to_owned()))
    }

    #[test]
    fn the_names_of_earlier_releases_still_work() {
        let settings = read(&[
            ("LIBDQLITE_WRITER_PATIENCE_MS", "201"),
            ("LIBDQLITE_SLOT_IDLE_MS", "202"),
            ("LIBDQLITE_READER_AGE_MS", "203"),
            ("LIBDQLITE_READER_OLD_MIB", "3"),
        ])
        .unwrap();
        assert_eq!(settings.busy_timeout, Duration::from_millis(201));
        assert_eq!(settings.idle_transaction_timeout, Some(Duration::from_millis(202)));
        assert_eq!((settings.readers.age, settings.readers.bytes), (Duration::from_millis(203), 3 << 20));
        assert_eq!(
            read(&[("LIBDQLITE_READER_AGE_MS", "99")]).unwrap_err(),
            "LIBDQLITE_READER_AGE_MS: a number from 100 to 86400000 expected, found '99'"
        );
    }

    #[test]
    fn the_current_name_overrides_its_alias() {
        let both = [("LIBDQLITE_WRITER_PATIENCE_MS", "1"), ("LIBDQLITE_BUSY_TIMEOUT_MS", "2")];
        assert_eq!(read(&both).unwrap().busy_timeout, Duration::from_millis(2));
    }

    #[test]
    fn zero_idle_time_means_for_ever() {
        let settings =
            Settings::read(|name| (name == "LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS").then(|| "0".to_owned()))
                .unwrap();
        assert_eq!(settings.idle_transaction_timeout, None);
    }
}
