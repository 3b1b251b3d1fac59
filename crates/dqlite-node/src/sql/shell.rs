//! The shell: statements with history, and a few commands that begin with a dot.

use std::io;
use std::path::PathBuf;

use clap::ValueEnum;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;

use super::output::Format;
use super::session::Session;
use crate::sqlite::is_complete_sql;
use crate::stdio::{print, print_error};

const HELP: &str = "\
Statements end with a semicolon. Ctrl-C drops what is typed, Ctrl-D ends the shell.
.tables          the tables and views
.schema          the statements that made them
.format FORMAT   table, csv or json
.quit";

const TABLES: &str = "SELECT name, type FROM sqlite_schema WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite_%' \
                      ORDER BY name";
const SCHEMA: &str = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY tbl_name, type DESC, name";

pub fn run(mut session: Session, mut format: Format) -> anyhow::Result<()> {
    print(format_args!("dqlite-node {}; .help lists the commands", env!("CARGO_PKG_VERSION")))?;
    let mut editor = DefaultEditor::new()?;
    let history = history();
    if let Some(history) = &history {
        // There is none before the first time.
        let _ = editor.load_history(history);
    }
    let mut typed = String::new();
    loop {
        let prompt = if typed.is_empty() { "dqlite> " } else { "   ...> " };
        match editor.readline(prompt) {
            Ok(line) => typed.push_str(&line),
            Err(ReadlineError::Interrupted) => {
                typed.clear();
                continue;
            }
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error.into()),
        }
        let command = typed.trim().strip_prefix('.').map(str::to_owned);
        if command.is_none() && !typed.trim().is_empty() && !is_complete_sql(&typed) {
            typed.push('\n');
            continue;
        }
        let input = std::mem::take(&mut typed);
        if input.trim().is_empty() {
            continue;
        }
        editor.add_history_entry(input.trim())?;
        let sql = match command.as_deref().map(str::trim) {
            None => input.as_str(),
            Some("quit" | "exit") => break,
            Some("tables") => TABLES,
            Some("schema") => SCHEMA,
            Some(command) => {
                match command.strip_prefix("format ").map(|name| Format::from_str(name.trim(), true)) {
                    Some(Ok(chosen)) => format = chosen,
                    _ => print(HELP)?,
                }
                continue;
            }
        };
        if let Err(error) = session.run(sql, format, &mut io::stdout().lock()) {
            print_error(format_args!("{error:#}"));
        }
    }
    if let Some(history) = &history
        && let Err(error) = editor.save_history(history)
    {
        print_error(format_args!("{}: the history is not saved: {error}", history.display()));
    }
    Ok(())
}

/// The file of earlier input, in the place that the XDG rules give to such state.
fn history() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = state.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state")))?;
    let directory = state.join("dqlite-node");
    std::fs::create_dir_all(&directory).ok()?;
    Some(directory.join("history"))
}
