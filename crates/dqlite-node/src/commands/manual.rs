//! `manual` and `completion`: both come from the definition of the command line, as `--help` does.

mod description;
mod endings;
pub mod help;
mod pages;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Command};

use crate::terminal::print_lines;

#[derive(Args)]
pub struct Manual {
    /// The directory for the pages
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Write dqlite-node.json instead, for tools/reference; its format is internal
    #[arg(long, hide = true)]
    describe: bool,
}

#[derive(Args)]
pub struct Completion {
    /// The shell to print completions for
    #[arg(value_name = "SHELL")]
    shell: clap_complete::Shell,
}

/// Writes a page for the program and one for each subcommand.
pub fn write(options: &Manual, program: Command) -> anyhow::Result<ExitCode> {
    let written = if options.describe {
        std::fs::write(options.dir.join("dqlite-node.json"), description::describe(program).to_string())
    } else {
        pages::write(program, &options.dir)
    };
    written.with_context(|| format!("cannot write into {}", options.dir.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Prints what the shell loads to complete commands.
pub fn complete(options: &Completion, mut program: Command) -> anyhow::Result<ExitCode> {
    let mut text = Vec::new();
    clap_complete::generate(options.shell, &mut program, "dqlite-node", &mut text);
    print_lines(String::from_utf8(text)?.trim_end())?;
    Ok(ExitCode::SUCCESS)
}
