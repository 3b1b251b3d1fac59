//! `manual` and `completion`: both come from the definition of the command line, as `--help` does.

mod description;
pub mod help;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use self::help::{examples, exit_statuses};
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
        write_pages(program, &options.dir)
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

fn write_pages(program: Command, directory: &Path) -> io::Result<()> {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    for command in program.get_subcommands().chain([&program]) {
        let page = Man::new(command.clone());
        let mut text = Vec::new();
        page.render(&mut text)?;
        page_ending(command.get_name()).to_writer(&mut text)?;
        std::fs::write(directory.join(page.get_filename()), text)?;
    }
    Ok(())
}

fn page_ending(command: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for (status, meaning) in exit_statuses(command) {
        roff.control("TP", []).text([bold(status.to_string())]).text([roman(*meaning)]);
    }
    roff.control("SH", ["EXAMPLES"]).control("nf", []);
    for line in examples(command) {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff
}
