//! The full-screen view. Samples, keys and signals each have a thread, so keys work while the cluster does not answer.

mod pager;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use dqlite_os::threads::Builder;
use ratatui::backend::TermionBackend;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::termion::event::Key;
use ratatui::termion::input::TermRead;
use ratatui::termion::raw::IntoRawMode;
use ratatui::termion::screen::IntoAlternateScreen;
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, List, ListState, Paragraph, Wrap};
use ratatui::{Frame, Terminal};
use signal_hook::consts::SIGWINCH;

use super::tables::{self, Column};
use super::{Sample, Sampler};
use crate::terminal::signal::{self, SIGINT, SIGTERM};
use crate::terminal::visible;
use pager::Pager;

const REFRESH: Duration = Duration::from_secs(1);

/// The age at which a sample is out of date. A frozen node causes an error only much later.
const OVERDUE: Duration = Duration::from_secs(3);

/// The keys that sort, in the order of [`Column::ALL`].
const SORT_KEYS: &str = "tcmxrwhfps";
const HELP: &str = "q quit  space pause  up/down select  enter whole statement  left/right sort";
const PAGER_HELP: &str = "q quit  enter back  up/down scroll";

/// Narrower terminals show fewer numbers, to leave space for the statement.
const ALL_COLUMNS_WIDTH: u16 = 120;

enum Event {
    Sample(anyhow::Result<Sample>),
    Key(Key),
    Resized,
    Quit,
}

struct View {
    sample: Sample,
    sampled: Instant,
    /// The newest sample, and when it came. It is not shown during a pause.
    next: Option<(Sample, Instant)>,
    /// Why the last attempt to take a sample failed.
    error: Option<String>,
    order: Column,
    /// A position in the connections, followed by the statements.
    selected: usize,
    is_paused: bool,
    /// The whole statement, in place of the tables.
    pager: Option<Pager>,
}

pub fn is_available() -> bool {
    io::stdin().is_terminal()
        && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
        && rustix::termios::tcgetwinsize(io::stdout()).is_ok_and(|size| size.ws_col > 0 && size.ws_row > 0)
}

/// Shows samples until the user quits. The threads end with the process.
pub fn run(mut sampler: Sampler, sample: Sample, order: Column) -> anyhow::Result<()> {
    let (samples, events) = sync_channel(1);
    forward_signals(samples.clone())?;
    let mut terminal =
        Terminal::new(TermionBackend::new(io::stdout().into_raw_mode()?.into_alternate_screen()?))?;
    let keys = samples.clone();
    Builder::named("keys").spawn(move || {
        // Stop only on OS errors. Other errors come from bytes that are not a key, such as invalid UTF-8.
        let read = io::stdin()
            .keys()
            .take_while(|key| key.as_ref().err().and_then(io::Error::raw_os_error).is_none());
        read.filter_map(Result::ok).map(Event::Key).chain([Event::Quit]).all(|event| keys.send(event).is_ok())
    })?;
    Builder::named("samples").spawn(move || {
        dqlite_wire::pause(REFRESH);
        while samples.send(Event::Sample(sampler.sample())).is_ok() {
            dqlite_wire::pause(REFRESH);
        }
    })?;
    let mut view = View {
        sample,
        sampled: Instant::now(),
        next: None,
        error: None,
        order,
        selected: 0,
        is_paused: false,
        pager: None,
    };
    loop {
        view.arrange();
        terminal.draw(|frame| view.draw(frame))?;
        let event = match events.recv_timeout(REFRESH) {
            Err(RecvTimeoutError::Timeout) => continue,
            event => event?,
        };
        match event {
            Event::Quit | Event::Key(Key::Char('q') | Key::Ctrl('c')) => return Ok(()),
            Event::Key(key) => view.handle_key(key),
            Event::Sample(Ok(sample)) => {
                view.next = Some((sample, Instant::now()));
                view.error = None;
            }
            Event::Sample(Err(error)) => view.error = Some(visible(format!("{error:#}"))),
            Event::Resized => {}
        }
    }
}

/// A signal must not end the program before the terminal is restored.
fn forward_signals(events: SyncSender<Event>) -> io::Result<()> {
    signal::watch(&[SIGTERM, SIGINT, SIGWINCH], move |kind| {
        // Without a receiver the screen has ended already.
        _ = events.send(if kind == SIGWINCH { Event::Resized } else { Event::Quit });
    })
}

impl View {
    fn handle_key(&mut self, key: Key) {
        match (&mut self.pager, key) {
            (Some(_), Key::Char('\n') | Key::Esc) => self.pager = None,
            (Some(pager), _) => pager.scroll(lines_moved(key)),
            (None, Key::Char('\n')) => self.pager = self.detail().filter(|it| !it.is_empty()).map(Pager::new),
            (None, _) => self.handle_table_key(key),
        }
    }

    fn handle_table_key(&mut self, key: Key) {
        let columns = Column::ALL.into_iter();
        let order = match key {
            Key::Right => columns.skip_while(|it| *it != self.order).nth(1),
            Key::Left => columns.rev().skip_while(|it| *it != self.order).nth(1),
            Key::Char(pressed) => {
                columns.zip(SORT_KEYS.chars()).find(|(_, it)| *it == pressed).map(|(it, _)| it)
            }
            _ => None,
        };
        self.order = order.unwrap_or(self.order);
        self.is_paused ^= key == Key::Char(' ');
        self.selected = self.selected.saturating_add_signed(lines_moved(key));
    }

    fn arrange(&mut self) {
        if !self.is_paused
            && let Some((sample, sampled)) = self.next.take()
        {
            self.sample = sample;
            self.sampled = sampled;
        }
        let activity = &mut self.sample.activity;
        self.order.sort(&mut activity.statements);
        self.selected =
            self.selected.min((activity.connections.len() + activity.statements.len()).saturating_sub(1));
    }

    /// Why the figures are out of date, if they are.
    fn staleness(&self) -> Option<&str> {
        let answered = self.next.as_ref().map_or(self.sampled, |(_, time)| *time);
        match self.error.as_deref() {
            None if answered.elapsed() >= OVERDUE => Some("the node does not answer"),
            error => error,
        }
    }

    /// The selected line's statement, with all its numbers.
    fn detail(&self) -> Option<String> {
        let activity = &self.sample.activity;
        let Some(at) = self.selected.checked_sub(activity.connections.len()) else {
            return activity.connections.get(self.selected).map(tables::statement_of);
        };
        let it = activity.statements.get(at)?;
        let numbers = Column::ALL.map(|column| format!("{}={}", column.name(), column.cell(&it.totals)));
        Some(format!("{}\n{}", numbers.join(" "), visible(&it.sql)))
    }

    fn draw(&mut self, frame: &mut Frame<'_>) {
        let line = Constraint::Length(1);
        let [summary, warning, body, help] =
            Layout::vertical([line, line, Constraint::Fill(1), line]).areas(frame.area());
        let paused = if self.is_paused { "PAUSED  " } else { "" };
        frame.render_widget(
            Line::from(format!("{paused}{}", tables::summary(&self.sample, self.order))).bold(),
            summary,
        );
        let keys = if let Some(pager) = &mut self.pager {
            format!("{PAGER_HELP}  {}", pager.draw(frame, body))
        } else {
            self.draw_tables(frame, body);
            HELP.to_owned()
        };
        frame.render_widget(Line::from(keys).reversed(), help);
        if let Some(reason) = self.staleness() {
            let age = self.sampled.elapsed().as_secs();
            frame.render_widget(
                Line::from(format!("out of date by {age} s: {reason}")).bold().reversed(),
                warning,
            );
            frame.buffer_mut().set_style(body, Style::new().dim());
        }
    }

    fn draw_tables(&self, frame: &mut Frame<'_>, area: Rect) {
        let activity = &self.sample.activity;
        let quarter = Constraint::Length(frame.area().height / 4);
        let [connections, statements, detail] =
            Layout::vertical([quarter, Constraint::Fill(1), quarter]).areas(area);
        let mut columns = Column::ALL.to_vec();
        columns.retain(|it| {
            area.width >= ALL_COLUMNS_WIDTH
                || [Column::Total, Column::Calls, Column::Mean, self.order].contains(it)
        });
        let statement = self.selected.checked_sub(activity.connections.len());
        draw_table(
            frame,
            connections,
            tables::connections(&activity.connections),
            statement.is_none().then_some(self.selected),
        );
        draw_table(frame, statements, tables::statements(&activity.statements, &columns), statement);
        let text = self.detail().unwrap_or_default();
        frame.render_widget(
            Paragraph::new(text).wrap(Wrap { trim: true }).block(Block::new().borders(Borders::TOP)),
            detail,
        );
    }
}

fn lines_moved(key: Key) -> isize {
    match key {
        Key::Up => -1,
        Key::Down => 1,
        Key::PageUp => -10,
        Key::PageDown => 10,
        _ => 0,
    }
}

/// Draws a heading, and below it the lines around the selected one.
fn draw_table(frame: &mut Frame<'_>, area: Rect, lines: Vec<String>, selected: Option<usize>) {
    let [head, body] = Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(area);
    let mut lines = lines.into_iter();
    frame.render_widget(Line::from(lines.next().unwrap_or_default()).bold().underlined(), head);
    let list = List::new(lines).highlight_style(Style::new().reversed());
    frame.render_stateful_widget(list, body, &mut ListState::default().with_selected(selected));
}
