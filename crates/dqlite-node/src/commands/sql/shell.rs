//! The shell: reads statements and dot commands from a terminal, with history.

use std::path::PathBuf;

use dqlite_formats::protocol::{C_API_VERSION, RELEASE};
use rustyline::error::ReadlineError;
use rustyline::history::{DefaultHistory, History};
use rustyline::{Config, DefaultEditor};

use super::script::{Flow, Interpreter};
use super::split::Splitter;
use super::watch::Watch;
use crate::terminal::{print, print_error, warn};

pub fn run(mut interpreter: Interpreter) -> anyhow::Result<()> {
    print(format_args!("dqlite-node {C_API_VERSION} release {RELEASE}; .help lists the commands"))?;
    let mut history = DefaultHistory::new();
    let mut file = history_file();
    if let Some(file) = &file {
        // The file does not exist on the first run.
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
        // Discard a Ctrl-C that arrived too late for the previous statement.
        interpreter.session().take_interrupt();
        let watch = Watch::begin(interpreter.session());
        let ran = interpreter.run_text(&input);
        drop(watch);
        match ran {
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

/// Reads lines until the last statement is complete. Returns `None` at the end of the input.
fn read_input(history: &mut DefaultHistory) -> anyhow::Result<Option<String>> {
    // An editor captures SIGINT for its whole lifetime, so it must be dropped before a statement runs.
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
                // Input that the splitter rejects is returned too. Running it reports the error.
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

/// The history file, in the XDG state directory.
fn history_file() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = state.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state")))?;
    let directory = state.join("dqlite-node");
    std::fs::create_dir_all(&directory).ok()?;
    Some(directory.join("history"))
}
