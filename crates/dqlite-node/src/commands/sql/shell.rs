//! The shell: reads statements and dot commands from a terminal, with history.

use std::path::PathBuf;

use dqlite_formats::protocol::{C_API_VERSION, RELEASE};
use rustyline::error::ReadlineError;
use rustyline::history::{DefaultHistory, History};
use rustyline::{Config, DefaultEditor};

use super::script::{Flow, Interpreter};
use super::split::Splitter;
use crate::terminal::{print, print_error, warn};

pub fn run(mut interpreter: Interpreter) -> anyhow::Result<()> {
    print(format_args!("dqlite-node {C_API_VERSION} release {RELEASE}; .help lists the commands"))?;
    let mut history = DefaultHistory::new();
    let mut file = history_file();
    if let Some(file) = &file {
        // There is none before the first time.
        let _ = history.load(file);
    }
    while let Some(input) = read_input(&mut history)? {
        // Saved at once, since a second Ctrl-C ends the program.
        if history.add(input.trim())?
            && let Some(path) = &file
            && let Err(error) = history.append(path)
        {
            print_error(format_args!("{}: the history is not saved: {error}", path.display()));
            file = None;
        }
        // One that came too late for the last statement is not meant for this one.
        interpreter.session().take_interrupt();
        match interpreter.run_text(&input) {
            Ok(Flow::Continue) => {}
            Ok(Flow::Quit) => break,
            Err(error) => print_error(format_args!("{error:#}")),
        }
    }
    if interpreter.session().in_transaction() {
        warn("the open transaction was rolled back");
    }
    Ok(())
}

/// Lines up to one that leaves nothing unfinished; `None` at the end of the input.
fn read_input(history: &mut DefaultHistory) -> anyhow::Result<Option<String>> {
    // An editor takes SIGINT for itself as long as it lives, so there is none while a statement runs.
    let mut editor = DefaultEditor::with_history(Config::default(), std::mem::take(history))?;
    let mut splitter = Splitter::verbatim();
    let mut typed = String::new();
    let input = loop {
        match editor.readline(if typed.is_empty() { "dqlite> " } else { "   ...> " }) {
            Ok(line) => {
                let line = line + "\n";
                typed.push_str(&line);
                let mut rest = line.as_bytes();
                while let Ok(Some(_)) = splitter.feed(&mut rest) {}
                // What the splitter refuses is reported when it runs.
                if splitter.is_idle() || !rest.is_empty() {
                    break Some(typed);
                }
            }
            Err(ReadlineError::Interrupted) => break Some(String::new()),
            Err(ReadlineError::Eof) => break None,
            Err(error) => return Err(error.into()),
        }
    };
    *history = std::mem::take(editor.history_mut());
    Ok(input)
}

/// The file of earlier input, in the place that the XDG rules give to such state.
fn history_file() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = state.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state")))?;
    let directory = state.join("dqlite-node");
    std::fs::create_dir_all(&directory).ok()?;
    Some(directory.join("history"))
}
