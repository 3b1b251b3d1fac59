//! The exit statuses and the examples that end each command's help, manual page and reference.

/// A paragraph for each command, whose first line is its name. `tests/system/manual/test_help.py` runs them all.
const EXAMPLES: &str = include_str!("examples.txt");

/// The lines of a shell script, with comments.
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
            FAILURE,
            USAGE,
            (3, "The node was removed from its cluster"),
            (143, "A second signal has ended it at once"),
        ],
        "status" => &[
            (0, "Healthy"),
            (1, "Degraded: the cluster serves clients, but has a problem"),
            (2, "No leader or no majority, or the cluster could not be asked"),
        ],
        "verify" => &[
            (0, "No finding"),
            (1, "At least one finding"),
            (2, "An incomplete check, or invalid arguments"),
        ],
        "history" => &[SUCCESS, (1, "Failure, or objects are missing or, with --verify, corrupt"), USAGE],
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
