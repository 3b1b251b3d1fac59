//! The manual pages.

use std::io;
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use super::endings::{examples, exit_statuses};

pub fn write(program: Command, directory: &Path) -> io::Result<()> {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    for command in program.get_subcommands().chain([&program]) {
        let page = Man::new(command.clone());
        let mut text = Vec::new();
        page.render(&mut text)?;
        ending(command.get_name()).to_writer(&mut text)?;
        std::fs::write(directory.join(page.get_filename()), text)?;
    }
    Ok(())
}

fn ending(command: &str) -> Roff {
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
