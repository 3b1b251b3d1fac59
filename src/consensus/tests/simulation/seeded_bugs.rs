//! Runs of the simulation, without and with seeded bugs.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use dqlite_seeds::{Seeds, search, variable};

use super::net::MS;
use super::scenario::{SLOW_DISK, Scenario};
use super::{Done, Kind, Simulation};
use crate::consensus::replica::panic_text;
use crate::consensus::seeded_bugs::{SEEDED, SeededBug};
use crate::consensus::tests::{leases, legacy_peers, reads, stuck, wire};

/// Each with a seed that finds it.
const FOUND_BY_CHANCE: [(SeededBug, u64); 14] = [
    (SeededBug::UnsyncedLeaderCounts, 0),
    (SeededBug::JoinedRound, 27),
    (SeededBug::SteppedLabel, 7),
    (SeededBug::ShortAppends, 3),
    (SeededBug::LateConfiguration, 0),
    (SeededBug::EarlyVotes, 0),
    (SeededBug::UncommittedSnapshot, 1),
    (SeededBug::ForgottenTail, 3),
    (SeededBug::LastingPause, 12),
    (SeededBug::FreshByHearing, 20),
    (SeededBug::LeaseFromReceipt, 49),
    (SeededBug::LeaseByTicks, 0),
    (SeededBug::LeaseDuringTransfer, 0),
    (SeededBug::AnswersAsPromises, 189),
];

pub(super) fn run(
    seed: u64,
    seeded_bugs: Option<SeededBug>,
    scenario: Scenario,
    steps: u64,
) -> Result<Done, String> {
    let all = || {
        let mut simulation = Simulation::new(seed, seeded_bugs, scenario);
        simulation.traced = variable("CLUSTERS_TRACE").unwrap_or(0);
        simulation.run(steps, u64::MAX)?;
        if seeded_bugs.is_none_or(|it| matches!(it, SeededBug::SteppedLabel | SeededBug::LastingPause)) {
            simulation.heal()?;
        }
        Ok(simulation.done)
    };
    // A failed assertion of a node is a finding too.
    catch_unwind(AssertUnwindSafe(all)).unwrap_or_else(|panic| Err(panic_text(panic.as_ref()).to_owned()))
}

/// The scenario in which a seeded bug shows.
fn scenario(mistake: SeededBug, seed: u64) -> Scenario {
    let scenario = Scenario::of(seed);
    let client_every = scenario.client_every.min(20_000);
    match mistake {
        SeededBug::JoinedRound => Scenario {
            kinds: vec![Kind::Ours],
            voters: 3,
            extra: 0,
            reads: 70,
            transfers: 1,
            changes: 0,
            client_every: client_every / 2 + 1,
            fault_every: 1_500_000,
            faults: [6, 4, 3, 0, 0, 0],
            ..scenario
        },
        SeededBug::SteppedLabel => Scenario { kinds: vec![Kind::Ours], reads: 40, client_every, ..scenario },
        SeededBug::ShortAppends => Scenario {
            kinds: vec![Kind::Ours, Kind::New, Kind::Old],
            client_every,
            fault_every: 2_500_000,
            faults: [2, 4, 2, 2, 2, 0],
            ..scenario
        },
        SeededBug::LateConfiguration | SeededBug::UncommittedSnapshot => Scenario {
            kinds: vec![Kind::Ours],
            changes: 30,
            threshold: 10,
            extra: 2,
            fault_every: 2_500_000,
            faults: [2, 3, 0, 2, 2, 0],
            ..scenario
        },
        SeededBug::EarlyVotes => Scenario { kinds: vec![Kind::Ours], ..scenario },
        SeededBug::ForgottenTail => Scenario {
            kinds: vec![Kind::Ours],
            threshold: 10,
            trailing: 2,
            client_every,
            faults: [3, 2, 0, 3, 0, 0],
            ..scenario
        },
        // A follower lags when the faults end, and the leader then is one that had led before.
        SeededBug::LastingPause => Scenario {
            kinds: vec![Kind::Ours],
            voters: 3,
            extra: 0,
            threshold: 3,
            trailing: 0,
            client_every: 100_000,
            fault_every: 1_000_000,
            faults: [2, 2, 0, 0, 0, 0],
            changes: 0,
            reads: 0,
            transfers: 2,
            restless: true,
            ..scenario
        },
        SeededBug::FreshByHearing => Scenario { kinds: vec![Kind::Ours], client_every, ..scenario },
        SeededBug::AnswersAsPromises => {
            Scenario { kinds: vec![Kind::Ours, Kind::New], ..against_leases(scenario) }
        }
        SeededBug::LeaseDuringTransfer => Scenario { transfers: 5, ..against_leases(scenario) },
        SeededBug::UnsyncedLeaderCounts => against_leaders_ahead(scenario),
        _ => against_leases(scenario),
    }
}

fn against_leaders_ahead(scenario: Scenario) -> Scenario {
    Scenario { hits_ahead: true, fault_every: 700 * MS, away: 2000 * MS, ..scenario }
}

#[test]
fn a_leader_that_is_ahead_of_its_disk_loses_nothing_when_it_dies_or_the_disk_fails_or_fills() {
    let seeds = Seeds::named("CLUSTERS", 20);
    let mut faults = [0; 3];
    for done in seeds.try_run(|seed| run(seed, None, against_leaders_ahead(Scenario::of(seed)), 8000)) {
        faults.iter_mut().zip(done.faults_ahead).for_each(|(all, more)| *all += more);
    }
    assert!(faults.iter().all(|count| *count >= seeds.count() / 10), "too few faults: {faults:?}");
}

/// Connections break often, and nodes come back at once.
fn against_leases(scenario: Scenario) -> Scenario {
    Scenario {
        kinds: vec![Kind::Ours],
        voters: 3,
        extra: 0,
        away: 200 * MS,
        client_every: 100 * MS,
        fault_every: 400 * MS,
        faults: [8, 2, 1, 4, 0, 0],
        changes: 0,
        ..scenario
    }
}

#[test]
fn each_mistake_that_is_planted_is_found() {
    let seeds = variable("CLUSTERS_BUG_SEEDS").unwrap_or(200);
    for (mistake, recorded) in FOUND_BY_CHANCE {
        // Leadership has to move away and to return.
        let steps = if mistake == SeededBug::LastingPause { 12_000 } else { 6000 };
        let shows = |seed| run(seed, Some(mistake), scenario(mistake, seed), steps).is_err();
        search(mistake, recorded, 0..seeds, shows);
    }
}

/// Bugs that need more coincidences than random runs have are found by tests of their own.
#[test]
fn directed_tests_find_what_random_runs_hardly_do() {
    let tests: [(SeededBug, fn()); 16] = [
        (
            SeededBug::SilentVotersAreDead,
            stuck::a_hung_leader_makes_way_for_a_majority_that_it_does_not_reach,
        ),
        (
            SeededBug::AnswersAreProgress,
            stuck::a_leader_leaves_a_majority_with_a_hung_voter_but_not_one_with_a_slow_link,
        ),
        (SeededBug::DisruptWhilePromised, leases::a_promised_node_grants_no_vote_until_its_promise_ends),
        (SeededBug::TakeOverWhilePromised, leases::a_promised_node_takes_over_only_after_its_release),
        (
            SeededBug::NoWaitAfterStart,
            leases::a_start_counts_as_the_longest_promise_whatever_the_settings_and_the_log,
        ),
        (SeededBug::PromiseByTicks, leases::ticks_after_a_pause_do_not_shorten_a_promise),
        (SeededBug::UncheckedTag, leases::the_tag_of_another_leader_or_term_gets_no_promise_and_no_echo),
        (
            SeededBug::OwnPromiseLength,
            leases::a_follower_with_shorter_timeouts_promises_as_long_as_its_leader_asks,
        ),
        (SeededBug::LateRelease, leases::a_late_release_ends_no_newer_promise_also_after_a_restart),
        (
            SeededBug::NoBarrierAfterTransfer,
            leases::after_a_failed_transfer_only_voters_with_a_new_entry_are_asked_again,
        ),
        (SeededBug::EchoOfOldTerm, leases::an_echo_is_in_the_answer_to_its_own_append_alone),
        (SeededBug::EchoInOtherAnswers, leases::an_echo_is_in_the_answer_to_its_own_append_alone),
        (SeededBug::LeaseDuringChange, leases::there_is_no_lease_while_voters_change),
        (SeededBug::OldLabels, reads::answers_of_an_earlier_leadership_and_numbers_never_sent_prove_nothing),
        (SeededBug::NoHandshake, legacy_peers::ends_of_an_earlier_leaders_writes_are_never_counted),
        (SeededBug::UncappedMatch, wire::a_peer_that_says_it_stores_more_counts_only_for_what_it_was_sent),
    ];
    for (mistake, test) in tests {
        SEEDED.set(Some(mistake));
        let failed = catch_unwind(test).is_err();
        SEEDED.set(None);
        assert!(failed, "{mistake:?} is not found");
    }
}

#[test]
fn a_voter_that_crashes_before_it_has_stored_a_new_term_may_confirm_reads_in_the_old_one() {
    repeat(272_891_345_240);
}

#[test]
fn a_c_node_whose_write_fails_before_an_installation_cuts_nothing_off_the_snapshot() {
    repeat(7_001_141);
}

fn repeat(seed: u64) {
    run(seed, None, Scenario { slow_disk: SLOW_DISK, ..Scenario::of(seed) }, 4000).unwrap();
}

#[test]
fn whatever_happens_to_mixed_clusters_nothing_acknowledged_is_lost_and_no_read_is_stale() {
    let seeds = Seeds::named("CLUSTERS", 40);
    let steps = variable("CLUSTERS_STEPS").unwrap_or(4000);
    let slow_disk = variable("CLUSTERS_DISK_MS").unwrap_or(SLOW_DISK);
    let mut all = Done::default();
    for done in seeds.try_run(|seed| run(seed, None, Scenario { slow_disk, ..Scenario::of(seed) }, steps)) {
        all.steps += done.steps;
        all.reads += done.reads;
        all.lease_reads += done.lease_reads;
        all.follower_late = all.follower_late.max(done.follower_late);
        all.writes += done.writes;
        all.installs += done.installs;
        all.leaderships += done.leaderships;
        all.changes += done.changes;
        all.fetched += done.fetched;
    }
    if seeds.is_full() {
        let told = writeln!(
            std::io::stdout(),
            "{} steps, {} leaderships, {} writes, {} reads, {} more by lease, {} changes, {} installs, {} fetched, followers {} ms late",
            all.steps,
            all.leaderships,
            all.writes,
            all.reads,
            all.lease_reads,
            all.changes,
            all.installs,
            all.fetched,
            all.follower_late / MS
        );
        told.unwrap();
    }
    let seeds = seeds.count();
    // A single node may lead once and read nothing.
    let enough = all.leaderships > seeds && all.reads.min(all.lease_reads) > seeds && all.writes > 10 * seeds;
    assert!(enough || seeds < 10, "the runs do nothing");
}
