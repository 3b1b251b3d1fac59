//! Has regular upkeep give way to a stop, which has tasks of its own, and to the end of the session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dqlite_formats::protocol::archived::Branch;

use crate::archiver::context::Context;
use crate::archiver::pipeline::Pipeline;
use crate::log::Log;
use crate::store::Yielding;

pub struct Priority {
    state: Arc<State>,
    log: Log,
}

struct State {
    context: Arc<Context>,
    pipeline: Arc<Pipeline>,
    is_closing: AtomicBool,
}

impl State {
    fn must_yield(&self) -> bool {
        self.pipeline.is_closed() || (self.context.is_finishing() && !self.is_closing.load(Ordering::Relaxed))
    }
}

impl Priority {
    pub fn new(context: &Arc<Context>, pipeline: &Arc<Pipeline>, branch: Branch) -> Self {
        let state = Arc::new(State {
            context: Arc::clone(context),
            pipeline: Arc::clone(pipeline),
            is_closing: AtomicBool::new(false),
        });
        let shared = Arc::clone(&state);
        let store = Yielding::wrap(&context.store, move || shared.must_yield());
        Self { state, log: Log { store, timeline: branch.timeline() } }
    }

    /// The timeline, for tasks that take many requests. Those fail while [`Self::must_yield`].
    pub fn log(&self) -> &Log {
        &self.log
    }

    pub fn must_yield(&self) -> bool {
        self.state.must_yield()
    }

    /// From now on, all tasks are those of the stop.
    pub fn handle_closing(&self) {
        self.state.is_closing.store(true, Ordering::Relaxed);
    }
}
