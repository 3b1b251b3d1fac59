//! The full-screen view. Samples, keys and signals each have a thread, so keys work while the cluster does not answer.

use std::io::{self, IsTerminal};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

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
use tokio::signal::unix::{SignalKind, signal};

use super::tables::{self, Column};
use super::{Sample, Sampler};
use crate::terminal::visible;

const REFRESH: Duration = Duration::from_secs(1);

/// The keys that sort, in the order of [`Column::ALL`].
const SORT_KEYS: &str = "tcmxrwhfps";
const HELP: &str = "q quit  space pause  up/down select  left/right or t c m x r w h f p s sort";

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
    /// Why the sample is out of date.
    error: Option<String>,
    order: Column,
    /// A position in the connections, followed by the statements.
    selected: usize,
    is_paused: bool,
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
    thread::Builder::new().name("keys".to_owned()).spawn(move || {
        // Bytes that are no key, such as broken UTF-8, give errors that are not the system's.
        let read = io::stdin()
            .keys()
            .take_while(|key| key.as_ref().err().and_then(io::Error::raw_os_error).is_none());
        read.filter_map(Result::ok).map(Event::Key).chain([Event::Quit]).all(|event| keys.send(event).is_ok())
    })?;
    thread::Builder::new().name("samples".to_owned()).spawn(move || {
        dqlite_wire::pause(REFRESH);
        while samples.send(Event::Sample(sampler.sample())).is_ok() {
            dqlite_wire::pause(REFRESH);
        }
    })?;
    let mut view = View { sample, error: None, order, selected: 0, is_paused: false };
    loop {
        view.arrange();
        terminal.draw(|frame| view.draw(frame))?;
        match events.recv()? {
            Event::Quit | Event::Key(Key::Char('q') | Key::Ctrl('c')) => return Ok(()),
            Event::Key(key) => view.handle_key(key),
            Event::Sample(Ok(sample)) if !view.is_paused => (view.sample, view.error) = (sample, None),
            Event::Sample(Err(error)) => view.error = Some(visible(format!("out of date: {error:#}"))),
            Event::Sample(Ok(_)) | Event::Resized => {}
        }
    }
}

/// A signal must not end the program before the terminal is restored.
fn forward_signals(events: SyncSender<Event>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    let mut resize = listen(SignalKind::window_change())?;
    let mut next = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => Event::Quit,
                _ = interrupt.recv() => Event::Quit,
                _ = resize.recv() => Event::Resized,
            }
        })
    };
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || while events.send(next()).is_ok() {})
        .map(drop)
}

impl View {
    fn handle_key(&mut self, key: Key) {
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
        self.selected = self.selected.saturating_add_signed(match key {
            Key::Up => -1,
            Key::Down => 1,
            Key::PageUp => -10,
            Key::PageDown => 10,
            _ => 0,
        });
    }

    fn arrange(&mut self) {
        let activity = &mut self.sample.activity;
        self.order.sort(&mut activity.statements);
        self.selected =
            self.selected.min((activity.connections.len() + activity.statements.len()).saturating_sub(1));
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let (activity, area) = (&self.sample.activity, frame.area());
        let quarter = Constraint::Length(area.height / 4);
        let [summary, error, connections, statements, detail, help] = Layout::vertical([
            Constraint::Length(1),
            Constraint::Length(1),
            quarter,
            Constraint::Fill(1),
            quarter,
            Constraint::Length(1),
        ])
        .areas(area);
        let paused = if self.is_paused { "PAUSED  " } else { "" };
        frame.render_widget(
            Line::from(format!("{paused}{}", tables::summary(&self.sample, self.order))).bold(),
            summary,
        );
        frame.render_widget(Line::from(self.error.as_deref().unwrap_or_default()).bold(), error);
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
        let text = match statement.and_then(|at| activity.statements.get(at)) {
            Some(it) => {
                let numbers =
                    Column::ALL.map(|column| format!("{}={}", column.name(), column.cell(&it.totals)));
                format!("{}\n{}", numbers.join(" "), visible(&it.sql))
            }
            None => activity.connections.get(self.selected).map(tables::statement_of).unwrap_or_default(),
        };
        frame.render_widget(
            Paragraph::new(text).wrap(Wrap { trim: true }).block(Block::new().borders(Borders::TOP)),
            detail,
        );
        frame.render_widget(Line::from(HELP).reversed(), help);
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
