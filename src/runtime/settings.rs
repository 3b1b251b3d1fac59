//! Environment variables: settings beside the C API, read once when a node is created.
//!
//! The crate `dqlite_formats::settings` has their names, ranges and defaults.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_formats::settings::{self as table, Setting, Values};

use super::net::address::parse_bind;
use crate::base::{SLOT_BYTES, limits};
use crate::consensus::Reads;
use crate::engine::Timeouts;
use crate::engine::activity::ActivitySettings;
use crate::engine::proposer::PartSizes;
use crate::node::CoreSettings;
use crate::node::clients::pages::PagesAccess;
use crate::node::clients::reader_limits::ReaderLimits;
use crate::node::snapshots::retention::KeepLog;
use crate::pages::MemoryBudget;
use crate::roles::{LeadPreference, RolePolicy};
use crate::sqlite::threads;

/// Where the pages of databases are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemorySetting {
    /// In memory, unless the directory has page tables: forgetting to set the variable must not load ten
    /// gigabytes into memory.
    Unset,
    /// In memory. Page tables are replaced, so that the C library can start on the directory.
    Unlimited,
    Budget(MemoryBudget),
}

impl MemorySetting {
    /// For tests: a cache of this many pages, and a page table in each snapshot.
    pub fn with_cache_pages(pages: usize) -> Self {
        Self::Budget(MemoryBudget { bytes: (pages * 4).div_ceil(3) * SLOT_BYTES, table_above: 0 })
    }

    /// Sets the default budget, unless the environment has chosen a setting.
    pub fn enable_disk_mode(&mut self) {
        if *self == Self::Unset {
            *self = Self::Budget(MemoryBudget::DEFAULT);
        }
    }
}

/// Checks that the C library does not make. They have no variables: `dqlite-node` and embedded nodes turn them on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Safeguards {
    /// Whether only root and the node's user may connect to its TCP address, which must be a loopback address.
    pub admits_only_own_user: bool,
    /// Whether a DROP TABLE is refused that would change rows of other tables, unless the client has set `foreign_keys`.
    pub refuses_cascading_drops: bool,
}

/// The settings of one node.
#[derive(Clone, Debug)]
pub struct Settings {
    pub core: CoreSettings,
    /// How to deal with SQLite's threading mode.
    pub sqlite_threads: threads::Setting,
    /// Whether SQLite's memory statistics stay as the host has them.
    pub keeps_memory_statistics: bool,
    /// Busy timeout of writers when the program set none.
    pub busy_timeout: Option<Duration>,
    /// How long a transaction may idle with the write lock while others wait.
    pub idle_transaction_timeout: Option<Duration>,
    /// SQL threads that stay while they are idle.
    pub sql_workers: usize,
    pub memory: MemorySetting,
    /// How a leader confirms reads.
    pub reads: Reads,
    /// Whether this node asks for a read lease while it follows, and programs read from it.
    pub holds_read_leases: bool,
    /// Whether SQL is refused that could damage its database.
    pub defensive: bool,
    /// Whether the program's snapshot threshold applies exactly to large snapshots too.
    pub exact_snapshots: bool,
    /// The network latency in milliseconds, unless the program sets one.
    pub network_latency_ms: Option<u32>,
    /// Address of the metrics endpoint.
    pub metrics: Option<String>,
    /// Whether commands may connect through the data directory.
    pub local_access: bool,
    /// Time between two refreshes of a managed server's list of servers.
    pub server_refresh: Duration,
    /// How long an absent node keeps its role although another could take it. `dqlite-node` always sets it.
    pub role_grace: Option<Duration>,
    /// Whether all clients get NULL as NULL in columns of dates and booleans.
    pub exact_nulls: bool,
    /// The failure domain, unless the program sets one.
    pub failure_domain: u64,
    pub safeguards: Safeguards,
}

impl Default for Settings {
    fn default() -> Self {
        Self::new(&SettingValues::default())
    }
}

impl Settings {
    fn new(set: &SettingValues) -> Self {
        let memory = match (set.count(&table::TEST_CACHE_PAGES), set.count(&table::MEMORY_MIB)) {
            (Some(pages), _) => MemorySetting::with_cache_pages(pages),
            (None, None) => MemorySetting::Unset,
            (None, Some(0)) => MemorySetting::Unlimited,
            (None, Some(mib)) => MemorySetting::Budget(MemoryBudget::new(mib.saturating_mul(1 << 20))),
        };
        let idle = set.duration(&table::IDLE_TRANSACTION_TIMEOUT_MS);
        let workers = usize::try_from(set.number(&table::SQL_WORKERS)).unwrap_or(1);
        Self {
            core: CoreSettings {
                readers: ReaderLimits {
                    age: set.duration(&table::OLD_READER_GRACE_MS),
                    bytes: set.number(&table::OLD_READER_MIB_MAX) << 20,
                },
                activity: ActivitySettings {
                    has_statistics: set.is_on(&table::STATEMENT_STATISTICS),
                    slow: Some(set.duration(&table::SLOW_STATEMENT_MS)).filter(|it| !it.is_zero()),
                },
                pages: set.text(&table::PAGES).and_then(PagesAccess::parse).unwrap_or_default(),
                keep_log: KeepLog {
                    bytes: set.number(&table::KEEP_LOG_MIB) << 20,
                    time: Duration::from_secs(set.number(&table::KEEP_LOG_FOR)),
                },
                parts: set.count(&table::TEST_PART_PAGES).map(PartSizes::of_pages).unwrap_or_default(),
                never_votes: set.is_on(&table::NEVER_VOTE),
                roles: RolePolicy {
                    forget_after: Some(Duration::from_secs(set.number(&table::FORGET_AFTER)))
                        .filter(|it| !it.is_zero()),
                    lead: set.text(&table::LEAD).and_then(LeadPreference::parse).unwrap_or_default(),
                },
            },
            sqlite_threads: set
                .text(&table::SQLITE_THREADS)
                .and_then(threads::Setting::parse)
                .unwrap_or_default(),
            keeps_memory_statistics: set.text(&table::SQLITE_MEMORY_STATISTICS) != Some("off"),
            busy_timeout: set.given(&table::BUSY_TIMEOUT_MS).map(Duration::from_millis),
            idle_transaction_timeout: (!idle.is_zero()).then_some(idle),
            sql_workers: workers.min(limits::SQL_THREADS_MAX),
            memory,
            reads: if set.text(&table::READS) == Some("quorum") { Reads::Quorum } else { Reads::Lease },
            holds_read_leases: set.text(&table::READS) == Some("local"),
            defensive: set.is_on(&table::DEFENSIVE),
            exact_snapshots: set.is_on(&table::EXACT_SNAPSHOTS),
            network_latency_ms: u32::try_from(set.number(&table::NETWORK_LATENCY_MS))
                .ok()
                .filter(|ms| *ms > 0),
            metrics: set.text(&table::METRICS).filter(|address| !address.is_empty()).map(str::to_owned),
            local_access: set.is_on(&table::LOCAL_ACCESS),
            server_refresh: set.duration(&table::SERVER_REFRESH_MS),
            role_grace: set.given(&table::ROLE_GRACE_MS).map(Duration::from_millis),
            exact_nulls: set.is_on(&table::EXACT_NULLS),
            failure_domain: set.number(&table::FAILURE_DOMAIN),
            safeguards: set.safeguards,
        }
    }

    /// The timeouts of writers. The program's `busy_timeout` overrides the variable's.
    pub fn timeouts(&self, busy_timeout: Option<Duration>) -> Timeouts {
        let wait = busy_timeout.or(self.busy_timeout);
        Timeouts {
            wait: wait.unwrap_or(limits::BUSY_TIMEOUT),
            is_wait_set: wait.is_some(),
            idle: self.idle_transaction_timeout,
        }
    }

    /// Reads the variables through `lookup`, usually from the process's environment.
    ///
    /// # Errors
    /// The value of a variable is not valid: the text names the variable and the valid values.
    pub fn read(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        Self::complete(&SettingValues::default(), lookup)
    }

    /// Reads the variables of the settings that are not given.
    fn complete(given: &SettingValues, lookup: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let mut set = given.clone();
        for setting in table::ALL.iter().filter(|setting| !given.values.contains_key(setting.variable)) {
            set.values.extend(setting.read(&lookup)?.map(|text| (setting.variable, Value::Text(text))));
        }
        let mut settings = Self::new(&set);
        if limits::IS_32_BIT {
            // Otherwise the process would run out of address space when its cluster's databases grow, and
            // again at each start.
            settings.memory.enable_disk_mode();
        }
        if let Some(address) = &settings.metrics {
            parse_bind(address.as_bytes())
                .map_err(|error| format!("{}: {error}", table::METRICS.variable))?;
        }
        Ok(settings)
    }

    /// The settings of the process's environment.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn from_environment() -> Result<Self, String> {
        Self::with_environment(&SettingValues::default())
    }

    /// The given settings, and the others from the process's environment.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn with_environment(given: &SettingValues) -> Result<Self, String> {
        Self::complete(given, |name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }
}

/// Logs each variable that looks like one of this library's, but is none. That is no reason to refuse a start: the prefix is
/// also used for other purposes, such as a version in a container's build.
pub fn warn_of_unknown_variables() {
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if is_unknown(&name) {
            log::warn!("{name} is no variable of this library, and is ignored");
        }
    }
}

fn is_unknown(variable: &str) -> bool {
    let is_own = |rest: &str| matches!(rest, "TRACE" | "LOG_FORMAT") || rest.starts_with("TEST_");
    variable.strip_prefix("LIBDQLITE_").is_some_and(|rest| !is_own(rest))
        && table::ALL.iter().all(|setting| setting.variable != variable)
}

/// Values of settings that have an environment variable. The caller has validated each against the settings
/// table.
#[derive(Clone, Debug, Default)]
pub struct SettingValues {
    values: BTreeMap<&'static str, Value>,
    safeguards: Safeguards,
}

#[derive(Clone, Debug)]
enum Value {
    Number(u64),
    Text(String),
}

impl SettingValues {
    /// The same values, with the checks of `dqlite-node` and embedded nodes. A node that `is_insecure` admits all users.
    #[must_use]
    pub fn with_safeguards(self, is_insecure: bool) -> Self {
        Self {
            safeguards: Safeguards { admits_only_own_user: !is_insecure, refuses_cascading_drops: true },
            ..self
        }
    }

    /// Sets a number, a switch to 0 or 1, or a word by its position.
    pub fn set_number(&mut self, setting: &Setting, number: u64) {
        self.values.insert(setting.variable, Value::Number(number));
    }

    /// Sets a text or a word.
    pub fn set_text(&mut self, setting: &Setting, text: &str) {
        self.values.insert(setting.variable, Value::Text(text.to_owned()));
    }

    pub fn text(&self, setting: &Setting) -> Option<&str> {
        match (self.values.get(setting.variable)?, setting.values) {
            (Value::Text(text), _) => Some(text),
            (Value::Number(at), Values::Words(words)) => words.get(usize::try_from(*at).ok()?).copied(),
            (Value::Number(_), _) => None,
        }
    }

    fn given(&self, setting: &Setting) -> Option<u64> {
        match self.values.get(setting.variable)? {
            Value::Number(number) => Some(*number),
            Value::Text(text) => text.parse().ok(),
        }
    }

    fn count(&self, setting: &Setting) -> Option<usize> {
        self.given(setting)?.try_into().ok()
    }

    /// The variable's number, or the default.
    fn number(&self, setting: &Setting) -> u64 {
        self.given(setting).unwrap_or(setting.default)
    }

    fn duration(&self, setting: &Setting) -> Duration {
        Duration::from_millis(self.number(setting))
    }

    fn is_on(&self, setting: &Setting) -> bool {
        self.number(setting) == 1
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MemoryBudget, MemorySetting, Settings};

    #[test]
    fn without_variables_the_defaults_hold() {
        let settings = Settings::read(|_| None).unwrap();
        assert_eq!(settings.timeouts(None).wait, Duration::from_secs(10));
        assert_eq!(settings.idle_transaction_timeout, Some(Duration::from_secs(60)));
        assert_eq!(settings.sql_workers, 2);
    }

    #[test]
    fn a_busy_timeout_is_set_by_the_program_or_the_variable_even_if_it_equals_the_default() {
        let variable =
            Settings::read(|name| (name == "LIBDQLITE_BUSY_TIMEOUT_MS").then(|| "10000".to_owned())).unwrap();
        assert!(variable.timeouts(None).is_wait_set);
        assert_eq!(variable.timeouts(Some(Duration::ZERO)).wait, Duration::ZERO);
        assert!(Settings::default().timeouts(Some(Duration::from_secs(10))).is_wait_set);
        assert!(!Settings::default().timeouts(None).is_wait_set);
    }

    #[test]
    fn a_wrong_value_is_refused_with_what_was_expected_and_found() {
        let refused = Settings::read(|name| (name == "LIBDQLITE_SQL_WORKERS").then(|| "0".to_owned()));
        assert_eq!(refused.unwrap_err(), "LIBDQLITE_SQL_WORKERS: expected a number from 1 to 64, found '0'");
        let refused = Settings::read(|name| (name == "LIBDQLITE_SQLITE_THREADS").then(|| "x".to_owned()));
        assert_eq!(
            refused.unwrap_err(),
            "LIBDQLITE_SQLITE_THREADS: expected auto, keep, lock or free, found 'x'"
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
            "LIBDQLITE_METRICS: address: expected an IP address or the name of a host, found 'some where'"
        );
    }

    #[test]
    fn the_variable_for_memory_goes_before_disk_mode() {
        let in_disk_mode = |value: Option<&str>| {
            let mut settings =
                Settings::read(
                    |name| if name.ends_with("MEMORY_MIB") { value.map(str::to_owned) } else { None },
                )?;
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
                format!("LIBDQLITE_MEMORY_MIB: expected 0 or a number from 16 to {most}, found '{mib}'");
            assert_eq!(memory(mib), Err(text));
        }
    }

    fn read(variables: &[(&str, &str)]) -> Result<Settings, String> {
        Settings::read(|name| variables.iter().find(|(set, _)| *set == name).map(|(_, to)| (*to).to_owned()))
    }

    #[test]
    fn hosts_read_by_lease_and_servers_by_quorum() {
        use dqlite_formats::settings::READS;
        assert_eq!(read(&[]).unwrap().reads, super::Reads::Lease);
        let mut given = super::SettingValues::default();
        given.set_number(&READS, READS.server_default.unwrap());
        assert_eq!(Settings::complete(&given, |_| None).unwrap().reads, super::Reads::Quorum);
    }

    #[test]
    fn a_misspelt_variable_is_noticed() {
        let is_unknown = |rest| super::is_unknown(&["LIBDQLITE", rest].join("_"));
        assert_eq!(
            ["READ", "SLOT_IDLE_MS", "READS", "TRACE", "LOG_FORMAT"].map(is_unknown),
            [true, true, false, false, false]
        );
        assert!(!super::is_unknown("PATH"));
    }

    #[test]
    fn a_given_value_replaces_its_variable_even_an_invalid_one() {
        let mut given = super::SettingValues::default();
        given.set_number(&dqlite_formats::settings::SQL_WORKERS, 3);
        let lookup = |name: &str| {
            ["LIBDQLITE_SQL_WORKERS", "LIBDQLITE_BUSY_TIMEOUT_MS"].contains(&name).then(|| "0".to_owned())
        };
        let settings = Settings::complete(&given, lookup).unwrap();
        assert_eq!((settings.sql_workers, settings.busy_timeout), (3, Some(Duration::ZERO)));
    }

    #[test]
    fn zero_idle_time_means_for_ever() {
        let settings =
            Settings::read(|name| (name == "LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS").then(|| "0".to_owned()))
                .unwrap();
        assert_eq!(settings.idle_transaction_timeout, None);
    }

    #[test]
    fn sizes_and_durations_take_units() {
        for setting in dqlite_formats::settings::ALL {
            for (unit, text, number) in [("_MS", "2s", "2000"), ("_MIB", "1G", "1024")] {
                if setting.variable.contains(unit) {
                    let settings = |value| format!("{:?}", read(&[(setting.variable, value)]).unwrap());
                    assert_eq!(settings(text), settings(number));
                }
            }
        }
        assert_eq!(
            read(&[("LIBDQLITE_MEMORY_MIB", "5s")]).unwrap_err(),
            "LIBDQLITE_MEMORY_MIB: expected a number of MiB or a size in K, M, G or T, found '5s'"
        );
    }
}
