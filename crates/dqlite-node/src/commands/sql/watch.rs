//! The progress of a large transaction, which the shell shows while it waits for a statement.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlite_os::threads::Builder;
use dqlite_server::messages::progress::Progress as _;

use super::session::Session;
use crate::terminal::progress::Progress;
use crate::terminal::visible;

const INTERVAL: Duration = Duration::from_millis(500);

/// `None` once the watch has ended. Until then it has the bar, if one is shown.
type Screen = Mutex<Option<Option<Progress>>>;

/// Asks the leader on a connection of its own, until it is dropped. That does not wait for the leader.
pub struct Watch {
    screen: Arc<Screen>,
    _alive: Sender<()>,
}

impl Watch {
    pub fn begin(session: &Session) -> Self {
        let screen = Arc::new(Mutex::new(Some(None)));
        let (alive, ended) = mpsc::channel();
        let (session, shared) = (session.another(), Arc::clone(&screen));
        // The statement runs without a bar if this fails.
        let _ = Builder::named("watch").spawn(move || watch(&session, &shared, &ended));
        Self { screen, _alive: alive }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(bar) = self.screen.lock().ok().and_then(|mut screen| screen.take()?) {
            bar.finish();
        }
    }
}

/// Ends at the first failure, as with a leader or a certificate that does not allow the request.
fn watch(session: &Session, screen: &Screen, ended: &Receiver<()>) -> Option<()> {
    let goes_on = || (ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout)).then_some(());
    goes_on()?;
    let mut leader = session.leader().ok()?;
    leader.offers_activity().ok()?.then_some(())?;
    loop {
        let mut all = leader.activity(0).ok()?.large.into_iter();
        let own = all.find(|large| large.database == session.database().as_bytes());
        match (own, screen.lock().ok()?.as_mut()?) {
            (Some(large), bar) => {
                bar.get_or_insert_with(|| Progress::show("")).say(visible(large.to_string()))
            }
            (None, bar) => bar.take().iter().for_each(Progress::finish),
        }
        goes_on()?;
    }
}
