//! The layout of `-h` and `--help`: commands and options in groups, then exit statuses and examples.
//!
//! Scripts find the commands between the first `Commands:` and the first `Options:`, indented by two spaces.

use clap::builder::styling::Styles;
use clap::{Arg, Args, Command};

use crate::connect;

/// Headings, each with the names below it.
type Groups = [(&'static str, &'static str)];

pub const COMMAND_GROUPS: &Groups = &[
    ("Running Cluster Commands", "sql status top cancel verify backup load changes transfer remove"),
    ("Archive Commands", "archive history confirm"),
    ("Offline Commands", "restore export check recover renumber"),
    ("Other Commands", "certificate completion manual help"),
];

/// The options that locate a node have no group, and so come first.
const OPTION_GROUPS: &Groups = &[
    ("TLS Options", "cert key ca insecure"),
    ("Monitoring Options", "metrics slow-statement log-level"),
    ("Database Options", "pages memory defensive exact-nulls extension"),
    (
        "Replication Options",
        "reads voters standbys failure-domain role-grace forget-after lead network-latency never-vote keep-log-for",
    ),
    ("Archive Options", "archive archive-interval archive-keep-for archive-recipient archive-read-back"),
    ("Restore Options", "restore-if-empty restore-from restore-identity"),
];

/// Puts the options under their headings.
pub fn grouped(program: Command) -> Command {
    let heading = |option: &Arg| {
        let has_it = |names: &str| names.split(' ').any(|name| option.get_long() == Some(name));
        OPTION_GROUPS.iter().find(|(_, names)| has_it(names)).map(|(heading, _)| *heading)
    };
    let connection = connect::Options::augment_args(Command::new(""));
    let has =
        |command: &Command, option: &Arg| command.get_arguments().any(|it| it.get_id() == option.get_id());
    let program = program.mut_args(|option| match heading(&option) {
        Some(heading) => option.help_heading(heading),
        None => option,
    });
    program.mut_subcommands(|command| {
        let connects = connection.get_arguments().all(|option| has(&command, option));
        command.mut_args(|option| {
            if connects && has(&connection, &option) {
                option.help_heading("Connection Options")
            } else {
                option
            }
        })
    })
}

/// Adds the layout for terminals. clap cannot group commands, so they are hidden from it and listed here. The result
/// is therefore of no use for manual pages and completions.
pub fn for_terminal(program: Command) -> Command {
    let list = command_list(&program);
    with_ending(program)
        .override_usage("dqlite-node [OPTIONS]\n       dqlite-node <COMMAND>")
        .before_help(list)
        .after_help("Without a command it runs a node. --help lists the node's options.")
        .mut_args(|option| option.hide_short_help(true))
        .mut_subcommands(|command| with_ending(command).hide(true))
}

fn command_list(program: &Command) -> String {
    let literal = program.get_styles().get_literal();
    let line = |name: &str| {
        // clap adds `help` later.
        let about = program.find_subcommand(name).and_then(Command::get_about);
        let about = about
            .map_or_else(|| "Print the help of a command, with examples".to_owned(), ToString::to_string);
        format!("{literal}{name:11}{literal:#}  {about}")
    };
    let groups = COMMAND_GROUPS.iter().map(|(heading, names)| section(heading, names.split(' ').map(line)));
    groups.collect::<Vec<_>>().join("\n\n")
}

fn with_ending(command: Command) -> Command {
    let name = command.get_name();
    let statuses = exit_statuses(name).iter().map(|(status, meaning)| format!("{status:<3} {meaning}"));
    let details = command.get_after_long_help().map(|text| format!("{text}\n")).unwrap_or_default();
    let details = details + &section("Exit status", statuses);
    // clap does not wrap the template, so examples placed there can be copied from a narrow terminal.
    let examples = section("Examples", examples(name).map(str::to_owned));
    let template = "{about}\n\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}\n\n";
    command.after_long_help(details).help_template(format!("{template}{examples}"))
}

fn section(heading: &str, lines: impl Iterator<Item = String>) -> String {
    let style = *Styles::default().get_header();
    lines.fold(format!("{style}{heading}:{style:#}"), |text, line| text + "\n  " + &line)
}

/// A paragraph for each command, whose first line is its name. `tests/system/manual/test_help.py` runs them all.
const EXAMPLES: &str = include_str!("examples.txt");

/// The examples that end a command's help, manual page and reference, as the lines of a shell script with comments.
pub fn examples(command: &str) -> impl Iterator<Item = &'static str> {
    let paragraph = EXAMPLES.split("\n\n").find(|it| it.lines().next() == Some(command));
    paragraph.unwrap_or_default().lines().skip(1)
}

pub const USUAL_STATUSES: &[(u8, &str)] = &[SUCCESS, FAILURE, USAGE];
const SUCCESS: (u8, &str) = (0, "Success");
const FAILURE: (u8, &str) = (1, "Failure");
const USAGE: (u8, &str) = (2, "Invalid arguments");

pub fn exit_statuses(command: &str) -> &'static [(u8, &'static str)] {
    match command {
        "dqlite-node" => &[
            (0, "The node has stopped after a signal"),
            (1, "Failure, or the stop has timed out, or the archive may lack commits"),
            USAGE,
            (3, "The node was removed from its cluster"),
            (143, "A second signal has ended it at once"),
        ],
        "status" => &[
            (0, "Healthy"),
            (1, "Degraded: the cluster serves clients, but has a problem"),
            (2, "No leader, no majority or no commits, or the cluster could not be asked"),
        ],
        "verify" => &[
            (0, "No finding"),
            (1, "At least one finding"),
            (2, "An incomplete check, or invalid arguments"),
        ],
        "history" => &[SUCCESS, (1, "Failure, or objects are missing or, with --verify, corrupt"), USAGE],
        "backup" => &[SUCCESS, (1, "Failure, or a database is damaged"), USAGE],
        "recover" => &[SUCCESS, (1, "Failure, or the node was recovered but lacks data"), USAGE],
        "export" => &[SUCCESS, (1, "Failure, or the file was written from damaged data"), USAGE],
        "changes" => &[SUCCESS, FAILURE, USAGE, (3, "The feed cannot continue from its position")],
        "check" => &[
            (0, "The directory is intact"),
            (1, "It is damaged, but the node can start"),
            (2, "The node cannot start, is running or is missing, or invalid arguments"),
        ],
        _ => USUAL_STATUSES,
    }
}
