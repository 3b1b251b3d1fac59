//! Settings that a program makes before it starts a node, with the limits of the C library.

use std::time::Duration;

use super::failure::{AdminError, Code};
use crate::node::snapshots::policy::SnapshotPolicy;
use crate::runtime::NodeOptions;
use crate::runtime::settings::Settings;

/// Limit for the network latency, in milliseconds: an hour.
const LATENCY_MS_MAX: u32 = 3_600_000;

/// The network latency that gives the default election timeout, in milliseconds.
const LATENCY_MS_DEFAULT: u32 = 200;

/// Minimum number of log entries that are kept before a snapshot.
const TRAILING_MIN: u32 = 4;

const BLOCK_BYTES_MIN: usize = 512;
const BLOCK_BYTES_MAX: usize = 262_144;

/// How long another node may take to answer at this network latency (one way). It is also the election timeout.
pub fn answer_timeout(latency: Duration) -> Duration {
    latency.saturating_mul(15)
}

impl NodeOptions {
    /// Takes the environment's settings. Later calls of the program override those that have a setter.
    pub(super) fn apply_settings(&mut self, settings: Settings) {
        self.failure_domain = settings.failure_domain;
        // The true latency of a LAN would give an election timeout of 15 ms, which any busy machine misses.
        if let Some(milliseconds) = settings.network_latency_ms.filter(|ms| *ms > LATENCY_MS_DEFAULT) {
            self.set_timeouts(milliseconds);
        }
        self.settings = settings;
    }

    /// Sets the timeouts from the network latency (one way).
    ///
    /// # Errors
    /// `DQLITE_MISUSE` outside of a millisecond to an hour.
    pub fn set_network_latency_ns(&mut self, nanoseconds: u64) -> Result<(), AdminError> {
        // The limit is checked on the nanoseconds: an hour and half a millisecond is too much already.
        match u32::try_from(nanoseconds / 1_000_000) {
            Ok(ms @ 1..) if nanoseconds <= u64::from(LATENCY_MS_MAX) * 1_000_000 => {
                self.set_network_latency_ms(ms)
            }
            _ => Err(refused(format_args!(
                "network latency: expected 1 ms to an hour, found {nanoseconds} ns"
            ))),
        }
    }

    /// Sets the timeouts from the network latency (one way).
    ///
    /// # Errors
    /// `DQLITE_MISUSE` outside of a millisecond to an hour.
    pub fn set_network_latency_ms(&mut self, milliseconds: u32) -> Result<(), AdminError> {
        if !(1..=LATENCY_MS_MAX).contains(&milliseconds) {
            let text =
                format_args!("network latency: expected 1 to {LATENCY_MS_MAX} ms, found {milliseconds}");
            return Err(refused(text));
        }
        self.set_timeouts(milliseconds);
        Ok(())
    }

    fn set_timeouts(&mut self, latency_ms: u32) {
        self.heartbeat = Duration::from_millis(u64::from(latency_ms) * 15 / 10);
        self.election_timeout = answer_timeout(Duration::from_millis(latency_ms.into()));
    }

    /// Sets when snapshots are taken. `strategy`: 0 static, 1 dynamic.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` when fewer entries would be kept than a snapshot needs, or for an unknown strategy.
    pub fn set_snapshot_params(
        &mut self,
        threshold: u32,
        trailing: u32,
        strategy: i32,
    ) -> Result<(), AdminError> {
        let dynamic = match strategy {
            0 => false,
            1 => true,
            found => {
                let text = format_args!("snapshot parameters: expected 0 or 1 as strategy, found {found}");
                return Err(refused(text));
            }
        };
        let least = TRAILING_MIN.max(threshold);
        if trailing < least {
            let text = format_args!(
                "snapshot parameters: expected at least {least} trailing entries, found {trailing}"
            );
            return Err(refused(text));
        }
        self.snapshots = SnapshotPolicy::Exact { threshold, trailing, dynamic };
        Ok(())
    }

    /// Sets the unit of writes to the log.
    ///
    /// # Errors
    /// `DQLITE_ERROR`, unlike every other setter, for anything but a power of two from 512 to 262144.
    pub fn set_block_size(&mut self, bytes: usize) -> Result<(), AdminError> {
        if !bytes.is_power_of_two() || !(BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&bytes) {
            let text = format_args!(
                "block size: expected a power of two from {BLOCK_BYTES_MIN} to {BLOCK_BYTES_MAX}, found {bytes}"
            );
            return Err(AdminError::logged(Code::Error, text));
        }
        self.block_size = bytes as u64;
        Ok(())
    }
}

fn refused(text: std::fmt::Arguments<'_>) -> AdminError {
    AdminError::logged(Code::Misuse, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISUSE: Result<(), AdminError> = Err(AdminError { code: Code::Misuse, text: None });

    #[test]
    fn latency_sets_heartbeat_and_election_timeout() {
        let mut config = NodeOptions::default();
        assert_eq!(config.set_network_latency_ms(5), Ok(()));
        assert_eq!((config.heartbeat, config.election_timeout), (ms(7), ms(75)));
        assert_eq!(config.set_network_latency_ns(3_999_999), Ok(()));
        assert_eq!((config.heartbeat, config.election_timeout), (ms(4), ms(45)));
    }

    #[test]
    fn the_variable_for_the_latency_only_raises_the_timeouts() {
        let defaults = (ms(500), ms(3000));
        for (value, expected) in [("0", defaults), ("1", defaults), ("1000", (ms(1500), ms(15_000)))] {
            let lookup = |name: &str| (name == "LIBDQLITE_NETWORK_LATENCY_MS").then(|| value.to_owned());
            let mut config = NodeOptions::default();
            config.apply_settings(Settings::read(lookup).unwrap());
            assert_eq!((config.heartbeat, config.election_timeout), expected);
        }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn latency_is_between_a_millisecond_and_an_hour() {
        let mut config = NodeOptions::default();
        for (ns, result) in [
            (0, MISUSE),
            (999_999, MISUSE),
            (1_000_000, Ok(())),
            (3_600_000_000_000, Ok(())),
            (3_600_000_000_001, MISUSE),
            (3_600_001_000_000, MISUSE),
            (u64::MAX, MISUSE),
        ] {
            assert_eq!(config.set_network_latency_ns(ns), result, "{ns}");
        }
        for (ms, result) in
            [(0, MISUSE), (1, Ok(())), (3_600_000, Ok(())), (3_600_001, MISUSE), (u32::MAX, MISUSE)]
        {
            assert_eq!(config.set_network_latency_ms(ms), result, "{ms}");
        }
    }

    #[test]
    fn a_refused_setting_changes_nothing() {
        let mut config = NodeOptions::default();
        config.set_network_latency_ms(0).unwrap_err();
        config.set_snapshot_params(10, 9, 0).unwrap_err();
        config.set_block_size(1).unwrap_err();
        assert_eq!(format!("{config:?}"), format!("{:?}", NodeOptions::default()));
    }

    #[test]
    fn snapshots_leave_at_least_four_entries_and_the_threshold() {
        let mut config = NodeOptions::default();
        for (threshold, trailing, strategy, result) in [
            (0, 4, 0, Ok(())),
            (0, 3, 0, MISUSE),
            (5, 5, 1, Ok(())),
            (6, 5, 0, MISUSE),
            (1, 4, 2, MISUSE),
            (1, 4, -1, MISUSE),
        ] {
            let got = config.set_snapshot_params(threshold, trailing, strategy);
            assert_eq!(got, result, "{threshold} {trailing} {strategy}");
        }
        let last = SnapshotPolicy::Exact { threshold: 5, trailing: 5, dynamic: true };
        assert_eq!(config.snapshots, last);
    }

    #[test]
    fn a_block_is_a_power_of_two_from_512_to_262144() {
        let mut config = NodeOptions::default();
        let error = Err(AdminError::silent(Code::Error));
        for (bytes, result) in [
            (0, error.clone()),
            (256, error.clone()),
            (512, Ok(())),
            (1000, error.clone()),
            (262_144, Ok(())),
            (524_288, error.clone()),
            (usize::MAX, error),
        ] {
            assert_eq!(config.set_block_size(bytes), result, "{bytes}");
        }
        assert_eq!(config.block_size, 262_144);
    }
}
