//! A simulated machine for the scheduler, whose processors take the statements that want one in turns.

use super::*;

const STEP: Duration = Duration::from_micros(250);
/// The time slice of the operating system.
const QUANTUM: Duration = ms(3);
const IDLE: Duration = Duration::from_secs(5);
pub(super) const ENDLESS: Duration = Duration::MAX;

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Statement {
    pub estimate: Estimate,
    /// It first waits for this long, and then needs `cpu`.
    pub blocks: Duration,
    /// The wait is for the page file, so the scheduler is told.
    pub is_disk: bool,
    pub cpu: Duration,
    pub may_stop: bool,
    /// It does not notice the end of its slice before it has used this much.
    pub deaf_for: Duration,
    /// It begins on a thread of the event loop.
    pub is_guest: bool,
    /// Its client sends it again when it ends, and its cost is known by then.
    pub repeats: bool,
}

/// A read whose usual cost is known. Reads of one cost have one text.
pub(super) fn read(cpu: Duration) -> Statement {
    let text = u64::try_from(cpu.as_micros()).unwrap_or(u64::MAX);
    let statement = Statement {
        estimate: Estimate { side: Side::Reads, text, shape: text, ..Estimate::TRIVIAL },
        blocks: Duration::ZERO,
        is_disk: false,
        cpu,
        may_stop: true,
        deaf_for: Duration::ZERO,
        is_guest: false,
        repeats: false,
    };
    statement.expected(Some(cpu))
}

impl Statement {
    pub(super) fn expected(self, cost: Option<Duration>) -> Self {
        Self { estimate: Estimate { cost, ..self.estimate }, ..self }
    }

    pub(super) fn writing(self) -> Self {
        Self { estimate: Estimate { side: Side::Writes, ..self.estimate }, may_stop: false, ..self }
    }

    pub(super) fn with_text(self, text: u64) -> Self {
        Self { estimate: Estimate { text, shape: text, ..self.estimate }, ..self }
    }

    pub(super) fn repeated(self) -> Self {
        Self { repeats: true, ..self }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Run {
    pub client: usize,
    began: Time,
    used: Duration,
    /// `None` while it is paused.
    slice: Option<Duration>,
    /// When it began, or its last quantum ended.
    preempted: Time,
}

pub(super) struct Machine {
    pub scheduler: Scheduler<usize>,
    processors: u32,
    /// Other programs leave one of this many quanta.
    pub slowdown: u32,
    /// Whether the system tells that a thread sleeps.
    pub tells_sleep: bool,
    limit: usize,
    now: Time,
    pub clients: Vec<Statement>,
    pub answers: Vec<u32>,
    pub runs: BTreeMap<ThreadId, Run>,
    idle_since: BTreeMap<ThreadId, Time>,
    started: u64,
    pub most_threads: usize,
    /// The processor time of the runs that were stopped.
    pub lost: Duration,
}

impl Machine {
    pub(super) fn new(processors: u32, limit: usize) -> Self {
        let places = processors as usize;
        let config = Config { kept: 2, first_places: 2 * places, long_places: places };
        let mut machine = Self {
            scheduler: Scheduler::new(config, limit),
            processors,
            slowdown: 1,
            tells_sleep: true,
            limit,
            now: Time(1_200_000_000_000),
            clients: Vec::new(),
            answers: Vec::new(),
            runs: BTreeMap::new(),
            idle_since: BTreeMap::new(),
            started: 0,
            most_threads: 0,
            lost: Duration::ZERO,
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

    pub(super) fn add(&mut self, statement: Statement) -> usize {
        self.clients.push(statement);
        self.answers.push(0);
        self.send(self.clients.len() - 1);
        self.clients.len() - 1
    }

    pub(super) fn add_many(&mut self, count: usize, statement: Statement) {
        (0..count).for_each(|_| _ = self.add(statement));
    }

    /// Shows the scheduler an earlier run of the statement.
    pub(super) fn teach(&mut self, statement: Statement) {
        self.scheduler.long_costs.handle_run(statement.estimate, statement.cpu);
    }

    fn send(&mut self, client: usize) {
        let Statement { estimate, is_guest, .. } = self.clients[client];
        if is_guest {
            self.started += 1;
            self.scheduler.handle_guest(ThreadId(self.started), ConnectionId(client as u64), estimate);
            self.begin(ThreadId(self.started), client, FIRST_SLICE);
        } else {
            self.scheduler.handle_work(ConnectionId(client as u64), estimate, client, self.now);
        }
        self.dispatch();
    }

    pub(super) fn interrupt(&mut self, client: usize) {
        let Statement { estimate, is_guest, .. } = self.clients[client];
        self.clients[client] = Statement { estimate, is_guest, ..read(Duration::ZERO) };
        self.scheduler.handle_interrupt(ConnectionId(client as u64));
        self.dispatch();
    }

    fn begin(&mut self, thread: ThreadId, client: usize, slice: Duration) {
        let run =
            Run { client, began: self.now, used: Duration::ZERO, slice: Some(slice), preempted: self.now };
        self.runs.insert(thread, run);
        self.scheduler.handle_disk_wait(thread, self.clients[client].is_disk);
    }

    fn dispatch(&mut self) {
        while let Some(effect) = self.scheduler.poll_effect() {
            match effect {
                Effect::StartThread => self.start_thread(),
                Effect::Run(thread, client, slice) => {
                    assert!(self.idle_since.remove(&thread).is_some(), "{thread:?} is busy, or has ended");
                    self.begin(thread, client, slice);
                }
                Effect::Resume(thread) => {
                    let slice = self.scheduler.slice(thread);
                    assert!(slice.is_some());
                    assert_eq!(
                        std::mem::replace(&mut self.runs.get_mut(&thread).unwrap().slice, slice),
                        None
                    );
                }
            }
        }
    }

    fn is_asleep(&self, run: &Run) -> bool {
        run.slice.is_none() || self.now.since(run.began) < self.clients[run.client].blocks
    }

    /// The statements that want a processor.
    pub(super) fn awake(&self) -> usize {
        self.runs.values().filter(|run| !self.is_asleep(run)).count()
    }

    fn step(&mut self) {
        let awake = self.runs.iter().filter(|(_, run)| !self.is_asleep(run));
        let mut awake = Vec::from_iter(awake.map(|(thread, run)| (run.preempted, run.began, *thread)));
        awake.sort_unstable();
        let has_quantum = (u128::from(self.now.0) / QUANTUM.as_nanos()).is_multiple_of(self.slowdown.into());
        self.now = self.now.after(STEP);
        for (at, (_, _, thread)) in awake.into_iter().enumerate() {
            let run = self.runs[&thread];
            if self.clients[run.client].is_disk && run.used.is_zero() {
                self.scheduler.handle_disk_wait(thread, false);
            }
            if has_quantum && at < self.processors as usize {
                self.work(thread);
            }
        }
        if self.now.0.is_multiple_of(u64::try_from(CHECK_INTERVAL.as_nanos()).unwrap()) {
            self.check();
        }
    }

    fn work(&mut self, thread: ThreadId) {
        let run = self.runs.get_mut(&thread).unwrap();
        let statement = self.clients[run.client];
        run.used += STEP;
        if run.used.as_nanos().is_multiple_of(QUANTUM.as_nanos()) {
            run.preempted = self.now;
        }
        if run.used >= statement.cpu {
            return self.finish(thread);
        }
        if run.used < statement.deaf_for || Some(run.used) < run.slice {
            return;
        }
        let may_stop = statement.may_stop && !statement.is_guest;
        match self.scheduler.handle_overrun(thread, statement.estimate.side, run.used, may_stop) {
            Overrun::Pause => run.slice = None,
            Overrun::Stop => {
                assert!(may_stop);
                self.lost += run.used;
                self.scheduler.handle_stopped(thread, run.client);
                self.runs.remove(&thread);
                self.idle_since.insert(thread, self.now);
            }
        }
        self.dispatch();
    }

    fn finish(&mut self, thread: ThreadId) {
        let client = self.runs.remove(&thread).unwrap().client;
        let statement = self.clients[client];
        self.answers[client] += 1;
        if !statement.is_guest {
            self.idle_since.insert(thread, self.now);
        }
        self.scheduler.handle_finished(thread, statement.cpu);
        self.dispatch();
        if statement.repeats {
            self.clients[client] = Statement { is_guest: false, ..statement.expected(Some(statement.cpu)) };
            self.send(client);
        }
    }

    fn check(&mut self) {
        if self.scheduler.has_waiting() {
            let seen =
                BTreeMap::from_iter(self.runs.iter().map(|(it, run)| (*it, (run.used, self.is_asleep(run)))));
            self.scheduler.handle_time(self.now);
            self.scheduler.handle_check(|it| Some(seen[&it].0), |it| self.tells_sleep.then_some(seen[&it].1));
            self.dispatch();
        }
        self.idle_since
            .retain(|thread, since| self.now.since(*since) < IDLE || !self.scheduler.handle_idle(*thread));
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        (0..time.as_nanos() / STEP.as_nanos()).for_each(|_| self.step());
    }

    /// Whether a new client gets its answer within this time.
    pub(super) fn answers_within(&mut self, statement: Statement, time: Duration) -> bool {
        let client = self.add(statement);
        self.is_answered_within(client, time)
    }

    pub(super) fn is_answered_within(&mut self, client: usize, time: Duration) -> bool {
        let end = self.now.after(time);
        while self.answers[client] == 0 && self.now < end {
            self.step();
        }
        self.answers[client] > 0
    }

    pub(super) fn all_answers(&self) -> u32 {
        self.answers.iter().sum()
    }
}
