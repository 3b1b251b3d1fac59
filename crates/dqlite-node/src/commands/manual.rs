//! `manual` and `completion`: both come from the definition of the command line, as `--help` does.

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
}

#[derive(Args)]
pub struct Completion {
    /// The shell to print completions for
    #[arg(value_name = "SHELL")]
    shell: clap_complete::Shell,
}

/// Writes a page for the program and one for each subcommand.
pub fn write(options: &Manual, program: Command) -> anyhow::Result<ExitCode> {
    clap_mangen::generate_to(program, &options.dir)
        .with_context(|| format!("cannot write into {}", options.dir.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Prints what the shell loads to complete commands.
pub fn complete(options: &Completion, mut program: Command) -> anyhow::Result<ExitCode> {
    let mut text = Vec::new();
    clap_complete::generate(options.shell, &mut program, "dqlite-node", &mut text);
    print_lines(String::from_utf8(text)?.trim_end())?;
    Ok(ExitCode::SUCCESS)
}
