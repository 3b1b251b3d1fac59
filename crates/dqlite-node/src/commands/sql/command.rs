//! The syntax of dot commands. Their arguments are quoted as in a Unix shell.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use clap::Parser;
use clap::error::ErrorKind;

use super::import;
use super::output::Format;
use super::source::Encoding;

pub const HELP: &str = "\
Statements end with a semicolon. Ctrl-C stops a statement or drops what is typed, Ctrl-D ends the shell.
.databases             the databases of the cluster
.tables [PATTERN...]   the tables and views; patterns are those of LIKE
.schema [PATTERN...]   the statements that made them, with their indexes and triggers
.dump [PATTERN...]     the same with all rows, as a script
.read FILE             run a script; takes --encoding
.import FILE TABLE     add the rows of a CSV file, all or none; a new table gets TEXT columns
    --encoding NAME    such as windows-1252; the default is UTF-8 or UTF-16
    --separator CHAR   such as ';' or tab; the default is the one in the first row
    --skip N           ignore the first N lines
    --no-header        the first row has values, not the names of columns
    --null TEXT        what stands for NULL, besides an empty field
    --decimal CHAR     the decimal mark: . or ,
    --date-order ORDER dmy or mdy, for dates such as 3/4/2024
    --as-is            do not check or convert numbers, dates, booleans and blobs
.format FORMAT         table, csv, spreadsheet or json
.quit";

#[derive(Parser)]
#[command(multicall = true, disable_help_subcommand = true, disable_help_flag = true)]
pub enum Command {
    Databases,
    Dump {
        patterns: Vec<String>,
    },
    #[command(alias = "mode")]
    Format {
        #[arg(value_enum, ignore_case = true)]
        format: Format,
    },
    Help,
    Import(import::Options),
    #[command(alias = "exit")]
    Quit,
    Read {
        #[arg(long)]
        encoding: Option<Encoding>,
        file: PathBuf,
    },
    Schema {
        patterns: Vec<String>,
    },
    Tables {
        patterns: Vec<String>,
    },
    /// Scripts for SQLite's shell turn on what is always on here.
    #[command(name = "headers", aliases = ["header", "bail"])]
    Unchanged {
        #[arg(value_parser = ["on"], ignore_case = true)]
        setting: String,
    },
}

/// The command in a line that begins with a dot.
pub fn parse(line: &str) -> anyhow::Result<Command> {
    let line = line.trim_end().trim_end_matches(';');
    let words = shlex::split(line.get(1..).unwrap_or_default()).context("expected a closing quote")?;
    let name = words.first().map_or("", String::as_str);
    let unknown = || anyhow!(".{name}: no such command; .help lists them");
    // In multicall mode, clap would interpret other names as the path of a program.
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_lowercase()) {
        return Err(unknown());
    }
    Command::try_parse_from(&words).map_err(|error| {
        if error.kind() == ErrorKind::InvalidSubcommand {
            return unknown();
        }
        let text = error.to_string();
        let cause = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        anyhow!(".{name}: {}; see .help", cause.split_whitespace().collect::<Vec<_>>().join(" "))
    })
}
