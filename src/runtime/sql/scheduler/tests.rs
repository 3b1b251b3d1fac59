//! The scheduler on a simulated machine, whose processors take the statements that want one in turns.

use dqlite_seeds::Seeds;

use super::*;
use crate::base::Prng;

const STEP: Duration = Duration::from_micros(500);
const SLICE: Duration = ms(4);
const IDLE: Duration = Duration::from_secs(5);
const ENDLESS: Duration = Duration::MAX;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Clone, Copy, Debug)]
struct Statement {
    estimate: Estimate,
    /// It first waits for this long, and then needs `cpu`.
    blocks: Duration,
    /// The wait is for the page file, so the scheduler is told.
    is_disk: bool,
    cpu: Duration,
    /// Its client sends it again when it ends, and its cost is known by then.
    repeats: bool,
}

fn read(shape: u64, cpu: Duration) -> Statement {
    let estimate = Estimate { side: Side::Reads, cost: Some(cpu), shape };
    Statement { estimate, blocks: Duration::ZERO, is_disk: false, cpu, repeats: false }
}

impl Statement {
    fn expected(self, cost: Option<Duration>) -> Self {
        Self { estimate: Estimate { cost, ..self.estimate }, ..self }
    }

    fn writing(self) -> Self {
        Self { estimate: Estimate { side: Side::Writes, ..self.estimate }, ..self }
    }

    fn repeated(self) -> Self {
        Self { repeats: true, ..self }
    }
}

#[derive(Clone, Copy)]
struct Run {
    client: usize,
    began: Time,
    used: Duration,
    /// When its last time slice ended.
    preempted: Time,
}

struct Machine {
    scheduler: Scheduler<usize>,
    processors: u32,
    /// Other programs leave one of this many time slices.
    slowdown: u32,
    limit: usize,
    now: Time,
    clients: Vec<Statement>,
    answers: Vec<u32>,
    runs: BTreeMap<ThreadId, Run>,
    idle_since: BTreeMap<ThreadId, Time>,
    started: u64,
    most_threads: usize,
}

impl Machine {
    fn new(processors: u32, limit: usize) -> Self {
        let places = processors as usize;
        let config = Config { kept: 2, short_places: places.max(2), long_places: places, takes_turns: false };
        let mut machine = Self {
            scheduler: Scheduler::new(config, limit),
            processors,
            slowdown: 1,
            limit,
            now: Time(1_000_000_000_000),
            clients: Vec::new(),
            answers: Vec::new(),
            runs: BTreeMap::new(),
            idle_since: BTreeMap::new(),
            started: 0,
            most_threads: 0,
        };
        (0..limit.min(2)).for_each(|_| machine.start_thread());
        machine
    }

    fn start_thread(&mut self) {
        self.started += 1;
        self.scheduler.handle_start(Some(ThreadId(self.started)));
        self.idle_since.insert(ThreadId(self.started), self.now);
        self.most_threads = self.most_threads.max(self.scheduler.threads());
        assert!(self.most_threads <= self.limit);
    }

    fn add(&mut self, statement: Statement) -> usize {
        self.clients.push(statement);
        self.answers.push(0);
        self.send(self.clients.len() - 1);
        self.clients.len() - 1
    }

    fn add_many(&mut self, count: usize, statement: Statement) {
        (0..count).for_each(|_| _ = self.add(statement));
    }

    fn send(&mut self, client: usize) {
        self.scheduler.handle_work(ConnectionId(client as u64), self.clients[client].estimate, client);
        self.dispatch();
    }

    fn interrupt(&mut self, client: usize) {
        self.clients[client] =
            Statement { estimate: self.clients[client].estimate, ..read(0, Duration::ZERO) };
        self.scheduler.handle_interrupt(ConnectionId(client as u64));
        self.dispatch();
    }

    fn dispatch(&mut self) {
        while let Some(effect) = self.scheduler.poll_effect(self.now) {
            match effect {
                Effect::StartThread => self.start_thread(),
                Effect::Run(thread, client) => {
                    assert!(self.idle_since.remove(&thread).is_some(), "{thread:?} is busy, or has ended");
                    self.runs.insert(
                        thread,
                        Run { client, began: self.now, used: Duration::ZERO, preempted: Time(0) },
                    );
                    self.scheduler.handle_disk_wait(thread, self.clients[client].is_disk);
                }
            }
        }
    }

    fn is_asleep(&self, run: &Run) -> bool {
        self.now.since(run.began) < self.clients[run.client].blocks
    }

    fn step(&mut self) {
        let awake = self.runs.iter().filter(|(_, run)| !self.is_asleep(run));
        let mut awake = Vec::from_iter(awake.map(|(thread, run)| (run.preempted, run.began, *thread)));
        awake.sort_unstable();
        let has_slice = (u128::from(self.now.0) / SLICE.as_nanos()).is_multiple_of(self.slowdown.into());
        self.now = self.now.after(STEP);
        for (at, (_, _, thread)) in awake.into_iter().enumerate() {
            self.scheduler.handle_disk_wait(thread, false);
            if !has_slice || at >= self.processors as usize {
                continue;
            }
            let run = self.runs.get_mut(&thread).unwrap();
            run.used += STEP;
            if run.used.as_nanos().is_multiple_of(SLICE.as_nanos()) {
                run.preempted = self.now;
            }
            if run.used >= self.clients[run.client].cpu {
                self.finish(thread);
            }
        }
        if self.now.0.is_multiple_of(u64::try_from(CHECK_INTERVAL.as_nanos()).unwrap()) {
            self.check();
        }
    }

    fn finish(&mut self, thread: ThreadId) {
        let client = self.runs.remove(&thread).unwrap().client;
        self.answers[client] += 1;
        self.idle_since.insert(thread, self.now);
        self.scheduler.handle_finished(thread, self.now);
        self.dispatch();
        let statement = self.clients[client];
        if statement.repeats {
            self.clients[client] = statement.expected(Some(statement.cpu));
            self.send(client);
        }
    }

    fn check(&mut self) {
        if self.scheduler.has_waiting() {
            let seen =
                BTreeMap::from_iter(self.runs.iter().map(|(it, run)| (*it, (run.used, self.is_asleep(run)))));
            self.scheduler.handle_check(|it| Some(seen[&it].0), |it| Some(seen[&it].1), self.now);
            self.dispatch();
        }
        self.idle_since
            .retain(|thread, since| self.now.since(*since) < IDLE || !self.scheduler.handle_idle(*thread));
    }

    fn run_for(&mut self, time: Duration) {
        (0..time.as_nanos() / STEP.as_nanos()).for_each(|_| self.step());
    }

    /// Whether a new client gets its answer within this time.
    fn answers_within(&mut self, statement: Statement, time: Duration) -> bool {
        let client = self.add(statement);
        self.is_answered_within(client, time)
    }

    fn is_answered_within(&mut self, client: usize, time: Duration) -> bool {
        let end = self.now.after(time);
        while self.answers[client] == 0 && self.now < end {
            self.step();
        }
        self.answers[client] > 0
    }

    fn all_answers(&self) -> u32 {
        self.answers.iter().sum()
    }
}

#[test]
fn threads_follow_the_processors_and_not_the_clients() {
    for (cost, expected) in
        [(35, None), (35, Some(ms(35))), (35, Some(Duration::ZERO)), (3, None), (700, None)]
    {
        for (clients, slowdown) in [(8, 1), (512, 1), (512, 10), (512, 30)] {
            let mut machine = Machine { slowdown, ..Machine::new(2, 512) };
            machine.add_many(clients, read(1, ms(cost)).expected(expected).repeated());
            machine.run_for(ms(30_000));
            let case =
                format!("{clients} clients, {cost} ms, expected {expected:?}, {slowdown} times slower");
            // In the slowest cases nothing ends for seconds, as in a crowd of endless statements.
            let most = if cost < 500 { 40 } else { STUCK_THREADS_MAX + 2 + QUIET_STARTS_MAX };
            assert!(machine.most_threads <= most, "{} threads: {case}", machine.most_threads);
            let possible = 2 * 30_000 / u32::try_from(cost).unwrap() / slowdown;
            assert!(
                machine.all_answers() as usize + most >= possible as usize * 85 / 100,
                "{} answers: {case}",
                machine.all_answers()
            );
        }
    }
}

#[test]
fn a_crowd_in_which_no_two_statements_are_alike_takes_few_threads_too() {
    for cost in [3, 100, 700] {
        let mut machine = Machine::new(2, 512);
        (0..512).for_each(|shape| _ = machine.add(read(shape, ms(cost)).expected(None)));
        machine.run_for(ms(30_000));
        assert!(machine.most_threads <= 40, "{} threads for {cost} ms", machine.most_threads);
    }
}

#[test]
fn a_crowd_whose_cost_is_known_takes_one_thread_for_each_processor_and_they_end_with_the_load() {
    for processors in [1, 2, 64] {
        let mut machine = Machine::new(processors, 512);
        machine.add_many(512, read(1, ms(20)));
        assert_eq!(machine.runs.len(), processors as usize);
        machine.run_for(ms(20_000));
        assert_eq!((machine.all_answers(), machine.most_threads), (512, processors as usize + 1));
        assert_eq!(machine.scheduler.threads(), 2);
    }
}

#[test]
fn statements_that_never_end_starve_no_finite_one() {
    let costs = [None, Some(Duration::ZERO), Some(ms(500)), Some(ms(60_000))];
    for (expected, blocks, is_disk) in costs
        .into_iter()
        .flat_map(|cost| [(cost, Duration::ZERO, false), (cost, ENDLESS, false), (cost, ENDLESS, true)])
    {
        // At most 14 statements start beside two that stay within their estimate.
        let crowds = if expected == Some(ms(60_000)) { [4, 15] } else { [20, 400] };
        for (crowd, shape) in crowds.into_iter().flat_map(|crowd| [(crowd, 1), (crowd, 2)]) {
            let mut machine = Machine::new(2, 512);
            machine.add_many(crowd, Statement { blocks, is_disk, ..read(1, ENDLESS).expected(expected) });
            machine.run_for(ms(3_000));
            let is_answered = machine.answers_within(read(shape, ms(100)).expected(expected), ms(30_000));
            assert!(is_answered, "{crowd} of {expected:?}, blocked for {blocks:?}; shape {shape}");
        }
    }
}

#[test]
fn blocked_statements_starve_no_finite_one_while_endless_ones_take_the_processors() {
    for (expected, is_write) in
        [None, Some(Duration::ZERO), Some(ms(500))].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let side =
            |statement: Statement| if is_write { statement.writing() } else { statement }.expected(expected);
        let mut machine = Machine::new(2, 512);
        machine.add_many(20, read(1, ENDLESS).expected(None));
        machine.run_for(ms(10_000));
        machine.add_many(20, side(Statement { blocks: ENDLESS, ..read(2, ENDLESS) }));
        machine.run_for(ms(20_000));
        assert!(machine.answers_within(side(read(3, ms(10))), ms(3_000)), "{expected:?}, write: {is_write}");
    }
}

#[test]
fn a_finite_statement_in_the_middle_of_endless_ones_of_its_text_is_reached() {
    let mut machine = Machine::new(2, 512);
    let endless = read(1, ENDLESS).expected(None);
    machine.add_many(20, endless);
    let finite = machine.add(read(1, ms(1)).expected(None));
    machine.add_many(20, endless);
    machine.run_for(ms(12_000));
    assert_eq!(machine.answers[finite], 1);
}

#[test]
fn under_a_limit_endless_statements_leave_a_thread_to_another_shape_in_their_lane() {
    for limit in [3, 4, 9, 30] {
        let mut machine = Machine::new(2, limit);
        machine.add_many(if limit == 3 { 1 } else { 40 }, read(1, ENDLESS).expected(None));
        machine.run_for(ms(1_000));
        assert!(machine.answers_within(read(2, ms(1)).expected(None), ms(1_000)), "limit {limit}");
    }
}

#[test]
fn a_statement_that_wakes_briefly_for_each_row_counts_as_blocked() {
    let mut running = Running::new(Lane::of(read(1, ms(10)).estimate), 1, 0, Activity::Working, Time(0));
    for check in 1..=10 {
        running.handle_sample(
            Duration::from_micros(40) * check,
            || Some(true),
            Time(0),
            Time(0).after(ms(2) * check),
        );
    }
    assert_eq!(running.activity(), Activity::Blocked);
}

#[test]
fn short_statements_overtake_long_ones_even_with_few_threads() {
    for limit in [2, 3, 4, 512] {
        let mut machine = Machine::new(2, limit);
        machine.add_many(200, read(1, ms(100)).repeated());
        machine.add_many(200, read(2, ms(100)).writing().repeated());
        machine.run_for(ms(1_000));
        assert!(machine.answers_within(read(3, ms(1)).writing(), ms(300)), "a write, limit {limit}");
        assert!(machine.answers_within(read(4, ms(1)), ms(300)), "a read, limit {limit}");
    }
}

#[test]
fn a_crowd_of_one_shape_holds_up_no_other_of_its_cost_and_is_not_starved_by_them() {
    let mut machine = Machine::new(2, 512);
    machine.add_many(500, read(1, ms(100)).repeated());
    machine.run_for(ms(1_000));
    assert!(machine.answers_within(read(2, ms(100)), ms(400)));
    (10..14).for_each(|shape| _ = machine.add(read(shape, ms(100)).repeated()));
    let before: u32 = machine.answers[..500].iter().sum();
    machine.run_for(ms(5_000));
    assert!(machine.answers[..500].iter().sum::<u32>() >= before + 15);
}

#[test]
fn with_one_thread_for_reads_short_ones_do_not_starve_long_ones() {
    let mut machine = Machine::new(2, 2);
    machine.add_many(50, read(1, ms(1)).repeated());
    assert!(machine.answers_within(read(2, ms(100)), ms(1_000)));
}

#[test]
fn a_crowd_that_was_short_before_soon_leaves_the_lane_of_short_statements() {
    let mut machine = Machine::new(2, 512);
    machine.add_many(500, read(1, ms(100)).expected(Some(Duration::ZERO)));
    machine.run_for(ms(500));
    assert!(machine.answers_within(read(2, Duration::from_micros(100)), ms(20)));
}

#[test]
fn blocked_statements_leave_their_processors_to_others_up_to_a_bound() {
    for is_disk in [false, true] {
        let mut machine = Machine::new(2, 512);
        let statement = Statement { blocks: ms(100), is_disk, ..read(1, Duration::from_micros(100)) };
        machine.add_many(400, statement.repeated());
        machine.run_for(ms(5_000));
        assert!(machine.all_answers() > 2_800, "{}", machine.all_answers());
        assert!(machine.most_threads <= BLOCKED_MAX + 8, "{}", machine.most_threads);
    }
}

#[test]
fn statements_that_sleep_briefly_in_a_busy_lane_keep_their_places() {
    let mut machine = Machine::new(2, 512);
    machine.add(read(1, ENDLESS).expected(None));
    machine.run_for(ms(100));
    machine.add_many(400, Statement { blocks: ms(100), ..read(2, ms(1)).expected(None) });
    machine.run_for(ms(5_000));
    assert!(machine.most_threads <= 8, "{}", machine.most_threads);
}

#[test]
fn no_sleeping_statement_counts_as_blocked_while_another_waits_for_a_processor() {
    let mut machine = Machine { slowdown: u32::MAX, ..Machine::new(2, 512) };
    machine.add(read(1, ms(100)));
    machine.add_many(400, Statement { blocks: ENDLESS, ..read(2, ms(1)) });
    machine.run_for(ms(200));
    assert_eq!(machine.runs.len(), 3);
}

#[test]
fn statements_that_take_turns_at_one_lock_are_not_taken_for_blocked() {
    let mut machine = Machine::new(2, 512);
    machine.scheduler.config.takes_turns = true;
    machine.add_many(400, Statement { blocks: ENDLESS, ..read(1, ms(1)) });
    machine.run_for(ms(20_000));
    assert_eq!(machine.runs.len(), 2 + QUIET_STARTS_MAX);
}

#[test]
fn interrupted_statements_leave_a_queue_in_which_nothing_ends() {
    let mut machine = Machine::new(2, 4);
    machine.add_many(500, read(1, ENDLESS).expected(Some(ms(100))));
    machine.run_for(ms(1_000));
    let waiting = (0..500).filter(|client| machine.runs.values().all(|run| run.client != *client));
    let waiting = Vec::from_iter(waiting);
    waiting.iter().for_each(|client| machine.interrupt(*client));
    machine.run_for(ms(300));
    assert_eq!(machine.all_answers() as usize, waiting.len());
}

#[test]
fn a_refused_thread_leaves_the_work_to_the_others_until_the_limit_rises() {
    let mut scheduler = Machine::new(2, 512).scheduler;
    let now = Time(0);
    (0..2).for_each(|client| {
        scheduler.handle_work(ConnectionId(client as u64), read(1, ms(9)).estimate, client)
    });
    assert_eq!(scheduler.poll_effect(now), Some(Effect::Run(ThreadId(2), 0)));
    assert_eq!([scheduler.poll_effect(now), scheduler.poll_effect(now)], [Some(Effect::StartThread), None]);
    scheduler.handle_start(None);
    assert_eq!((scheduler.poll_effect(now), scheduler.is_limited()), (None, true));
    scheduler.handle_limit(512);
    assert_eq!(scheduler.poll_effect(now), Some(Effect::StartThread));
}

fn random_statement(prng: &mut Prng) -> Statement {
    let mut pick = |times: &[Duration]| times[usize::try_from(prng.below(times.len() as u64)).unwrap()];
    let cpu = pick(&[Duration::ZERO, ms(1), ms(10), ms(100), ENDLESS]);
    let blocks = pick(&[Duration::ZERO, Duration::ZERO, Duration::ZERO, ms(5), ms(300), ENDLESS]);
    let cost =
        Some(pick(&[Duration::ZERO, ms(1), ms(100), ms(5_000), ENDLESS])).filter(|cost| *cost != ENDLESS);
    let repeats = prng.below(2) == 0;
    Statement { blocks, is_disk: prng.below(2) == 0, repeats, ..read(prng.below(4), cpu).expected(cost) }
}

#[test]
fn under_any_load_of_reads_a_write_starts_at_once_and_all_work_ends_once_it_is_interrupted() {
    Seeds::new(100).run(|seed| {
        let mut prng = Prng::new(seed);
        let limit = [2, 3, 4, 9, 30, 512][usize::try_from(prng.below(6)).unwrap()];
        let mut machine = Machine::new([1, 2, 8][usize::try_from(prng.below(3)).unwrap()], limit);
        for _ in 0..8 {
            let statement = random_statement(&mut prng);
            machine.add_many(usize::try_from(prng.below(40)).unwrap(), statement);
            machine.run_for(ms(prng.below(300)));
            let write = machine.add(read(9, Duration::ZERO).expected(statement.estimate.cost).writing());
            assert!(machine.runs.values().any(|run| run.client == write), "a write waits");
            // The write may still wait for a processor, and would then take the place of the next write.
            assert!(machine.is_answered_within(write, ms(1_000)), "a write does not end");
        }
        (0..machine.clients.len()).for_each(|client| machine.interrupt(client));
        machine.run_for(ms(1_000));
        assert!(machine.runs.is_empty() && !machine.scheduler.has_waiting());
        assert!(machine.answers.iter().all(|answers| *answers > 0));
    });
}
