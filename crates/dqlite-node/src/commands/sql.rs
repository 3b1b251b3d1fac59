//! Runs SQL on a database of the cluster: from the command line, from a file, or in a shell.
//!
//! Input goes through `source` (encodings) and `split` (statements and dot commands) to `script`, which runs statements
//! on the `session` and prints their rows with `output`. `batch` saves round trips, and `command` has the dot
//! commands.

mod batch;
mod command;
mod dump;
mod float;
mod foreign_keys;
mod import;
mod integrity;
mod literal;
mod output;
mod reason;
mod script;
mod session;
mod shell;
mod source;
mod split;
mod state;
mod watch;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;

use crate::connect;
use crate::terminal::cancel;
use crate::terminal::{Stdout, StrictStdout};
use output::Format;
use script::Interpreter;
use session::Session;
use source::{Encoding, Source};

#[derive(Args)]
#[group(skip)]
#[command(after_long_help = include_str!("sql/details.txt"))]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// How to print rows
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
    /// The encoding of standard input, such as windows-1252, or "bytes" to send it unchecked [default: UTF-8 or UTF-16]
    #[arg(long, value_name = "NAME")]
    encoding: Option<Encoding>,
    /// Begin with foreign keys off, as sqlite3 does; Python's dumps need that
    #[arg(long)]
    no_foreign_keys: bool,
    /// The database; it is created with its first table
    database: String,
    /// Statements or a dot command to run; without them, standard input is read or a shell starts
    sql: Option<String>,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let is_shell = options.sql.is_none() && io::stdin().is_terminal();
    // Outside the shell, Ctrl-C ends the program, and the server stops the statement when the client disconnects.
    let flag = if is_shell { Some(cancel::interrupt_flag()?) } else { None };
    let mut session =
        Session::new(options.cluster.cluster()?, options.cluster.patience(), &options.database, flag);
    if options.no_foreign_keys {
        session.execute(dump::FOREIGN_KEYS_OFF)?;
    }
    // In these cases no work is lost by stopping when the output pipe closes, as with `| head`.
    let may_end_early = is_shell || options.sql.as_deref().is_some_and(state::is_one_select);
    let out: Box<dyn io::Write> = if may_end_early { Box::new(StrictStdout) } else { Box::new(Stdout) };
    let mut interpreter = Interpreter::new(session, options.format, out);
    let ran = match &options.sql {
        Some(sql) => interpreter.run_text(sql),
        None if is_shell => return shell::run(interpreter).map(|()| ExitCode::SUCCESS),
        None => interpreter.run_file(Source::new(Box::new(io::stdin()), options.encoding)?, None),
    };
    match ran {
        Err(error) if is_broken_pipe(&error) => {}
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    ensure!(
        !interpreter.is_unfinished(),
        "expected COMMIT or ROLLBACK, but the input ends inside a transaction: that was rolled back"
    );
    Ok(ExitCode::SUCCESS)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
