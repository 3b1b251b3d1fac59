//! Runs SQL on a database of the cluster: from the command line, from a file, or in a shell.

mod output;
mod session;
mod shell;
mod state;

use std::io::{self, BufRead, IsTerminal, Write};
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;

use crate::connect;
use crate::sqlite::is_complete_sql;
use crate::stdio::Stdout;
use output::Format;
use session::Session;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// How to print rows
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
    /// The database; it is created with its first table
    database: String,
    /// Statements to run; without them, standard input is read or a shell starts
    sql: Option<String>,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let mut session = Session::new(options.cluster.cluster()?, options.cluster.patience(), &options.database);
    match &options.sql {
        // Nothing is left undone if it ends where its reader has enough: `| head`.
        Some(sql) if state::is_one_select(sql) => {
            match session.run(sql, options.format, &mut io::stdout().lock()) {
                Err(error) if is_broken_pipe(&error) => {}
                ran => ran?,
            }
        }
        Some(sql) => session.run(sql, options.format, &mut Stdout)?,
        None if io::stdin().is_terminal() => shell::run(session, options.format)?,
        None => run_script(&mut session, options.format, &mut io::stdin().lock(), &mut Stdout)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Runs statements as they are read, so that a script may be longer than the memory. The first failure ends it.
fn run_script(
    session: &mut Session,
    format: Format,
    script: &mut dyn BufRead,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let (mut statement, mut number, mut begins) = (String::new(), 0, 1);
    loop {
        let before = statement.len();
        let ended = script.read_line(&mut statement).context("standard input: text in UTF-8 expected")? == 0;
        number += 1;
        let has_semicolon = statement.get(before..).is_some_and(|line| line.contains(';'));
        if ended || has_semicolon && is_complete_sql(&statement) {
            session.run(&statement, format, out).with_context(|| format!("line {begins}"))?;
            statement.clear();
            begins = number + 1;
        }
        if ended {
            return Ok(());
        }
    }
}
