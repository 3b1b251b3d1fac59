use dqlite_seeds::Seeds;

use super::machine::{ENDLESS, Machine, Statement, ms, read};
use super::*;
use crate::base::Prng;

/// A statement that needs a millisecond is answered within this time.
const PROMISE: Duration = ms(500);

fn pick<T: Copy>(prng: &mut Prng, all: &[T]) -> T {
    all[usize::try_from(prng.below(all.len() as u64)).unwrap()]
}

/// Its text is one of a few, and its estimate has nothing to do with its cost.
fn random_statement(prng: &mut Prng) -> Statement {
    let cpu = pick(prng, &[Duration::ZERO, ms(1), ms(10), ms(100), ENDLESS]);
    let blocks = pick(prng, &[Duration::ZERO, Duration::ZERO, Duration::ZERO, ms(5), ms(300), ENDLESS]);
    let cost = pick(prng, &[None, Some(Duration::ZERO), Some(ms(1)), Some(ms(100)), Some(ms(5_000))]);
    let [is_disk, may_stop, repeats] = [(); 3].map(|()| prng.below(2) == 0);
    Statement { blocks, is_disk, may_stop, repeats, ..read(cpu).expected(cost).with_text(prng.below(3)) }
}

fn on_any_side(prng: &mut Prng) -> Statement {
    let statement = random_statement(prng);
    if prng.below(2) == 0 { statement } else { statement.writing() }
}

#[test]
fn a_statement_of_a_millisecond_is_answered_within_half_a_second_whatever_ran_before() {
    Seeds::new(60).run(|seed| {
        let mut prng = Prng::new(seed);
        let mut machine = Machine::new(pick(&mut prng, &[2, 2, 8]), 512);
        machine.teach(read(ms(5_000)).with_text(0));
        for _ in 0..6 {
            let statement = on_any_side(&mut prng);
            machine.add(Statement { is_guest: true, ..statement });
            machine.add_many(usize::try_from(prng.below(16)).unwrap(), statement);
            machine.run_for(ms(prng.below(300)));
            let Statement { estimate, may_stop, .. } = on_any_side(&mut prng);
            let short = Statement { estimate, may_stop, ..read(ms(1)) };
            assert!(machine.answers_within(short, PROMISE), "{estimate:?}");
        }
    });
}

#[test]
fn that_also_holds_beside_a_crowd_and_right_after_a_burst() {
    let sides: [fn(Statement) -> Statement; 2] = [|it| it, Statement::writing];
    for (side, cost) in sides.into_iter().flat_map(|side| [(side, ms(20)), (side, ms(700)), (side, ENDLESS)])
    {
        for expected in [None, Some(Duration::ZERO), Some(ms(700))] {
            let mut machine = Machine::new(2, 512);
            for burst in [200, 100, 100, 0] {
                machine.add_many(burst, side(read(cost)).expected(expected).repeated());
                let short = side(read(ms(1))).expected(expected);
                assert!(machine.answers_within(short, PROMISE), "{cost:?}, {expected:?}, {burst}");
            }
            assert!(machine.awake() <= 16, "{} statements compete for the processors", machine.awake());
        }
    }
}

#[test]
fn a_read_that_was_long_before_gets_its_first_slice_if_its_turn_does_not_come() {
    let mut machine = Machine::new(2, 512);
    machine.teach(read(ms(200)));
    machine.add_many(2, Statement { cpu: ENDLESS, ..read(ms(200)) });
    assert!(machine.answers_within(Statement { cpu: ms(1), ..read(ms(200)) }, PROMISE));
}

#[test]
fn statements_of_equal_cost_wait_equally_long() {
    for (cost, is_write) in [1, 5, 20, 100].into_iter().flat_map(|cost| [(cost, false), (cost, true)]) {
        let mut machine = Machine::new(2, 512);
        // One text is frequent, and four are rare. Two of those had other costs before.
        for (text, count, before) in [(1, 40, cost), (2, 1, 0), (3, 1, 5_000), (4, 1, cost), (5, 1, cost)] {
            machine.teach(read(ms(before)).with_text(text));
            let statement = read(ms(cost)).expected(Some(ms(before))).with_text(text).repeated();
            machine.add_many(count, if is_write { statement.writing() } else { statement });
        }
        machine.run_for(ms(cost * 44 * 2));
        machine.answers.fill(0);
        machine.run_for(ms(cost * 44 * 5));
        let least = machine.answers.iter().min().unwrap();
        let most = machine.answers.iter().max().unwrap();
        assert!(*least >= 7 && most - least <= 2, "{cost} ms, write: {is_write}: {:?}", machine.answers);
    }
}

#[test]
fn a_read_of_a_few_milliseconds_overtakes_reports_and_crowds() {
    for (clients, cost) in [(24, 700), (512, 20), (512, 100)] {
        let mut machine = Machine::new(2, 512);
        machine.teach(read(ms(cost)));
        machine.add_many(clients, read(ms(cost)).repeated());
        machine.run_for(ms(2_000));
        for expected in [None, Some(Duration::ZERO), Some(ms(4))] {
            assert!(
                machine.answers_within(read(ms(4)).expected(expected), ms(50)),
                "{clients}, {expected:?}"
            );
        }
    }
}

#[test]
fn one_slow_run_does_not_send_the_other_callers_of_its_text_among_the_reports() {
    let mut machine = Machine::new(2, 512);
    let usual = read(ms(4));
    machine.teach(usual);
    machine.teach(read(ms(300)));
    machine.add_many(24, read(ms(300)).repeated());
    assert!(machine.answers_within(Statement { cpu: ms(300), ..usual }, ms(10_000)));
    assert!(machine.answers_within(usual, ms(50)));
}

#[test]
fn a_crowd_of_a_new_text_soon_loses_only_its_first_slices() {
    let mut machine = Machine::new(2, 512);
    machine.add_many(512, read(ms(30)).expected(None));
    machine.run_for(ms(10_000));
    assert_eq!(machine.all_answers(), 512);
    assert!(machine.lost <= FIRST_SLICE * 512 * 2, "{:?}", machine.lost);
}

#[test]
fn threads_follow_the_processors_and_not_the_readers() {
    for (cost, expected) in
        [(35, None), (35, Some(ms(35))), (35, Some(Duration::ZERO)), (5, None), (700, None)]
    {
        for (clients, slowdown) in [(8, 1), (512, 1), (512, 10), (512, 30)] {
            let mut machine = Machine::new(2, 512);
            machine.slowdown = slowdown;
            machine.add_many(clients, read(ms(cost)).expected(expected).repeated());
            machine.run_for(ms(10_000));
            let case =
                format!("{clients} clients, {cost} ms, expected {expected:?}, {slowdown} times slower");
            assert!(machine.most_threads <= 24, "{} threads: {case}", machine.most_threads);
        }
    }
}

#[test]
fn a_crowd_whose_cost_is_known_loses_only_its_first_slices_and_nothing_while_its_queue_is_short() {
    for (clients, cost, lost_max) in
        [(16, 20, Duration::ZERO), (128, 3, Duration::ZERO), (512, 20, FIRST_SLICE)]
    {
        let mut machine = Machine::new(2, 512);
        machine.teach(read(ms(cost)));
        machine.add_many(clients, read(ms(cost)).repeated());
        machine.run_for(ms(10_000));
        let answers = machine.all_answers();
        assert!(u64::from(answers) * cost >= 17_000 && machine.most_threads <= 8, "{answers}");
        assert!(machine.lost <= lost_max * (answers + 512), "{:?} lost by {clients} clients", machine.lost);
    }
}

#[test]
fn a_crowd_in_which_no_two_statements_are_alike_loses_less_than_twice_its_work() {
    for cost in [3, 7, 25, 100] {
        let mut machine = Machine::new(2, 512);
        (0..128).for_each(|text| _ = machine.add(read(ms(cost)).expected(None).with_text(text)));
        machine.run_for(ms(cost * 128 * 3 / 2));
        assert_eq!(machine.all_answers(), 128, "{cost} ms");
    }
}

#[test]
fn a_read_is_not_stopped_while_its_next_level_has_a_place() {
    let mut machine = Machine::new(2, 512);
    machine.add_many(100, read(ms(700)).writing());
    machine.run_for(ms(500));
    assert!(machine.answers_within(read(ms(300)).expected(None), ms(2_000)));
    assert_eq!(machine.lost, Duration::ZERO);
}

#[test]
fn the_rest_of_a_request_that_was_long_needs_no_first_slice() {
    let mut machine = Machine::new(2, 512);
    let mut rest = Statement { may_stop: false, ..read(ms(20)) };
    rest.estimate.used = ms(20);
    machine.add_many(512, rest);
    machine.run_for(ms(6_000));
    assert_eq!((machine.all_answers(), machine.most_threads), (512, 3));
}

#[test]
fn threads_end_with_their_load() {
    for processors in [1, 2, 64] {
        let mut machine = Machine::new(processors, 512);
        machine.add_many(128, read(ms(20)));
        machine.run_for(ms(9_000));
        assert_eq!((machine.all_answers(), machine.scheduler.threads()), (128, 2));
    }
}

#[test]
fn statements_that_never_end_starve_no_finite_one() {
    let costs = [None, Some(Duration::ZERO), Some(ms(100))];
    for (expected, blocks, is_disk) in costs
        .into_iter()
        .flat_map(|cost| [(cost, Duration::ZERO, false), (cost, ENDLESS, false), (cost, ENDLESS, true)])
    {
        for (crowd, may_stop) in [(20, false), (20, true), (400, true)] {
            let mut machine = Machine::new(2, 512);
            let endless = Statement { blocks, is_disk, may_stop, ..read(ENDLESS).expected(expected) };
            machine.add_many(crowd / 2, endless);
            let finite = machine.add(read(ms(100)).expected(expected));
            machine.add_many(crowd / 2, endless);
            // Each statement before it gets the slice of its level, and other levels use the processors too.
            let time = ms(400) * u32::try_from(crowd).unwrap();
            let is_answered = machine.is_answered_within(finite, time);
            assert!(is_answered, "{crowd} of {expected:?}, blocked for {blocks:?}");
        }
    }
}

#[test]
fn a_report_waits_for_at_most_four_times_its_cost_behind_each_endless_statement() {
    for cost in [250, 400, 800, 1_100] {
        let mut machine = Machine::new(2, 512);
        let report = read(ms(cost));
        machine.teach(report);
        machine.add_many(20, Statement { cpu: ENDLESS, ..report });
        machine.run_for(ms(3_000));
        // Later levels leave its level at least one processor.
        assert!(machine.answers_within(report, ms(cost * 4 * 20)), "{cost} ms");
    }
}

#[test]
fn a_read_does_not_wait_among_far_longer_ones_however_long_its_text_was_before() {
    for (before, cost) in [(100, 2), (700, 10), (1_200, 25), (1_200, 90), (60_000, 25)] {
        let mut machine = Machine::new(2, 512);
        let report = read(ms(before));
        machine.teach(report);
        machine.add_many(20, Statement { cpu: ENDLESS, ..report });
        machine.run_for(ms(3_000));
        let is_answered = machine.answers_within(Statement { cpu: ms(cost), ..report }, ms(cost * 4 * 20));
        assert!(is_answered, "{cost} ms after {before} ms");
    }
}

#[test]
fn no_estimate_gives_a_read_a_slice_of_over_64_times_what_it_has_used() {
    for used in (0..20).map(|level| Level(level).slice()) {
        for likely in (0..80).map(|at| ms(1).mul_f64(1.3_f64.powi(at))).chain([ENDLESS]) {
            let slice = Lane::towards(Side::Reads, used, likely).level.slice();
            assert!(slice > used && slice <= used * 64, "{slice:?} after {used:?} of {likely:?}");
        }
    }
}

#[test]
fn a_crowd_of_reports_loses_about_an_eighth_of_its_work_at_most() {
    for cost in [50, 100, 200, 800] {
        let mut machine = Machine::new(2, 512);
        machine.teach(read(ms(cost)));
        machine.add_many(40, read(ms(cost)));
        machine.run_for(ms(cost * 40));
        assert_eq!(machine.all_answers(), 40, "{cost} ms");
        assert!(machine.lost <= (ms(cost) / 8 + FIRST_SLICE) * 40, "{:?} for {cost} ms", machine.lost);
    }
}

#[test]
fn blocked_statements_starve_no_finite_one_while_endless_ones_take_the_processors() {
    for (tells_sleep, is_write) in [true, false].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let side = |statement: Statement| if is_write { statement.writing() } else { statement };
        let mut machine = Machine::new(2, 512);
        machine.tells_sleep = tells_sleep;
        machine.add_many(20, read(ENDLESS).expected(None));
        machine.run_for(ms(10_000));
        machine.add_many(12, side(Statement { blocks: ENDLESS, ..read(ms(10)) }));
        assert!(machine.answers_within(side(read(ms(10))), PROMISE), "{tells_sleep}, write: {is_write}");
    }
}

#[test]
fn statements_that_miss_the_end_of_their_slice_give_their_places_up() {
    let mut machine = Machine::new(2, 512);
    machine.add_many(20, Statement { deaf_for: ENDLESS, ..read(ENDLESS).expected(None) });
    assert!(machine.answers_within(read(ms(1)).expected(None), PROMISE));
}

#[test]
fn a_read_that_was_stopped_after_one_long_call_gets_no_slice_that_the_call_exceeds() {
    let mut machine = Machine::new(2, 512);
    let statement = Statement { deaf_for: ms(150), ..read(ms(180)) };
    machine.teach(statement);
    machine.add_many(100, statement);
    machine.run_for(ms(30_000));
    assert!(machine.all_answers() == 100 && machine.lost <= ms(150) * 100, "{:?}", machine.lost);
}

#[test]
fn under_a_limit_endless_reads_leave_a_thread_to_short_ones() {
    for limit in [3, 4, 9, 30] {
        let mut machine = Machine::new(2, limit);
        machine.add_many(40, read(ENDLESS).expected(None));
        machine.run_for(ms(30_000));
        for cost in [1, 10, 90] {
            assert!(
                machine.answers_within(read(ms(cost)).expected(None), ms(cost * 50)),
                "{cost} ms, limit {limit}"
            );
        }
    }
}

#[test]
fn under_a_limit_endless_reads_give_their_threads_up_to_a_report() {
    let mut machine = Machine::new(2, 4);
    machine.add_many(2, read(ENDLESS).expected(None));
    machine.run_for(ms(1_000));
    assert!(machine.answers_within(read(ms(300)), ms(5_000)));
}

#[test]
fn no_estimate_sends_a_write_among_longer_ones() {
    let mut machine = Machine::new(2, 512);
    machine.teach(read(ms(700)));
    machine.add_many(20, read(ms(700)).writing());
    machine.run_for(ms(2_000));
    assert!(machine.answers_within(Statement { cpu: ms(4), ..read(ms(700)).writing() }, ms(50)));
}

#[test]
fn a_crowd_whose_cost_varies_around_the_end_of_a_level_is_not_stopped_there() {
    let mut machine = Machine::new(2, 512);
    let usual = read(ms(23));
    machine.teach(usual);
    (0..200).for_each(|at| _ = machine.add(Statement { cpu: ms(23 + at % 4), ..usual }));
    machine.run_for(ms(4_000));
    assert!(machine.all_answers() == 200 && machine.lost <= FIRST_SLICE * 200, "{:?}", machine.lost);
}

#[test]
fn under_a_limit_reads_keep_no_write_waiting_behind_an_endless_one() {
    let mut machine = Machine::new(2, 9);
    machine.add_many(12, read(ENDLESS).expected(None));
    machine.run_for(ms(10_000));
    machine.add(read(ENDLESS).expected(None).writing());
    machine.run_for(ms(3_000));
    assert!(machine.answers_within(read(ms(1)).expected(None).writing(), PROMISE));
}

#[test]
fn short_statements_overtake_long_ones_even_with_few_threads() {
    for limit in [2, 3, 4, 9, 512] {
        let mut machine = Machine::new(2, limit);
        machine.add_many(200, read(ms(100)).repeated());
        machine.add_many(200, read(ms(100)).writing().repeated());
        machine.run_for(ms(1_000));
        assert!(machine.answers_within(read(ms(1)).writing(), ms(300)), "a write, limit {limit}");
        assert!(machine.answers_within(read(ms(1)), ms(300)), "a read, limit {limit}");
    }
}

#[test]
fn under_a_limit_short_statements_do_not_starve_long_ones() {
    for limit in [1, 2, 3, 4] {
        let mut machine = Machine::new(2, limit);
        machine.add_many(50, read(ms(1)).repeated());
        machine.add_many(50, read(ms(1)).writing().repeated());
        assert!(machine.answers_within(read(ms(100)), ms(1_000)), "a read, limit {limit}");
        assert!(machine.answers_within(read(ms(100)).writing(), ms(1_000)), "a write, limit {limit}");
    }
}

#[test]
fn under_a_limit_paused_statements_do_not_wait_for_one_that_needs_their_thread() {
    for limit in [2, 3, 4, 9] {
        let mut machine = Machine::new(2, limit);
        machine.add_many(20, read(ms(20)));
        machine.add_many(20, Statement { may_stop: false, ..read(ms(20)) });
        machine.run_for(ms(2_000));
        assert_eq!(machine.all_answers(), 40, "limit {limit}");
    }
}

#[test]
fn blocked_statements_leave_their_processors_to_others_and_few_queue_at_the_disk() {
    for (is_disk, threads_max) in [(false, 512), (true, DISK_WAITS_MAX + 8)] {
        let mut machine = Machine::new(2, 512);
        let statement = Statement { blocks: ms(50), is_disk, ..read(Duration::from_micros(100)) };
        machine.add_many(400, statement.repeated());
        machine.run_for(ms(2_000));
        assert!(machine.all_answers() > 1_800, "{}", machine.all_answers());
        assert!(machine.most_threads <= threads_max, "{}", machine.most_threads);
    }
}

#[test]
fn a_statement_counts_as_blocked_while_it_wakes_only_briefly_for_each_row() {
    let mut scheduler = Machine::new(1, 512).scheduler;
    (0..3).for_each(|client| {
        scheduler.handle_work(ConnectionId(client as u64), read(ms(1)).writing().estimate, client, Time(0));
    });
    while scheduler.poll_effect().is_some() {}
    let lane = Lane::first(Estimate::TRIVIAL);
    for (micros, has_place) in [(40, true), (80, true), (1_000, false)] {
        scheduler.handle_check(|_| Some(Duration::from_micros(micros)), |_| Some(true));
        assert_eq!(scheduler.has_place(lane), has_place, "{micros}");
    }
}

#[test]
fn no_sleeping_statement_counts_as_blocked_while_another_waits_for_a_processor() {
    let mut machine = Machine::new(2, 512);
    machine.slowdown = u32::MAX;
    machine.add(read(ms(1)));
    machine.add_many(400, Statement { blocks: ENDLESS, ..read(ms(1)) });
    machine.run_for(ms(200));
    assert_eq!(machine.runs.len(), 4);
}

#[test]
fn interrupted_statements_leave_a_queue_in_which_nothing_ends() {
    for (limit, may_stop) in [(4, true), (512, true), (512, false)] {
        let mut machine = Machine::new(2, limit);
        machine.add_many(100, Statement { may_stop, ..read(ENDLESS).expected(Some(ms(60_000))) });
        machine.run_for(ms(1_000));
        (10..100).for_each(|client| machine.interrupt(client));
        machine.run_for(ms(300));
        assert_eq!(machine.all_answers(), 90);
    }
}

#[test]
fn a_refused_thread_leaves_the_work_to_the_others_until_the_limit_rises() {
    let mut scheduler = Machine::new(2, 512).scheduler;
    (0..2).for_each(|client| {
        scheduler.handle_work(ConnectionId(client as u64), read(ms(9)).estimate, client, Time(0));
    });
    assert_eq!(scheduler.poll_effect(), Some(Effect::Run(ThreadId(2), 0, FIRST_SLICE)));
    assert_eq!([scheduler.poll_effect(), scheduler.poll_effect()], [Some(Effect::StartThread), None]);
    scheduler.handle_start(None);
    assert_eq!((scheduler.poll_effect(), scheduler.is_limited()), (None, true));
    scheduler.handle_limit(512);
    assert_eq!(scheduler.poll_effect(), Some(Effect::StartThread));
}

#[test]
fn under_any_load_of_reads_a_write_starts_at_once_and_all_work_ends_once_it_is_interrupted() {
    Seeds::new(100).run(|seed| {
        let mut prng = Prng::new(seed);
        let limit = pick(&mut prng, &[2, 3, 4, 9, 30, 512]);
        let mut machine = Machine::new(pick(&mut prng, &[1, 2, 8]), limit);
        for _ in 0..8 {
            let statement = random_statement(&mut prng);
            machine.add_many(usize::try_from(prng.below(40)).unwrap(), statement);
            machine.run_for(ms(prng.below(150)));
            let write = machine.add(read(Duration::ZERO).expected(statement.estimate.cost).writing());
            assert!(machine.runs.values().any(|run| run.client == write), "a write waits");
            // The write may still wait for a processor, and would then take the place of the next write.
            assert!(machine.is_answered_within(write, PROMISE), "a write does not end");
        }
        (0..machine.clients.len()).for_each(|client| machine.interrupt(client));
        machine.run_for(ms(1_000));
        assert!(machine.runs.is_empty() && !machine.scheduler.has_waiting());
        assert!(machine.answers.iter().all(|answers| *answers > 0));
    });
}
