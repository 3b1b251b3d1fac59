//! Options from environment variables. They are added to the command line before it is parsed, so every option of a node
//! has a variable without further code, and the same checks.
//!
//! A node's variables have a prefix of their own: `DQLITE_CERT` is a client's certificate, also for `dqlite-run`.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};

use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory, FromArgMatches};
use dqlite_formats::text::parse_switch;

use crate::cli::Cli;
use crate::commands::manual::help;
use crate::settings::variables::{NODE_PREFIX, value_of, variable};
use crate::terminal::{log, queue_messages};

const CLIENT_PREFIX: &str = "DQLITE_";

/// The client options that can come from variables. A command counts as a client if it has the first of these.
const CLIENT_OPTIONS: [&str; 4] = ["servers", "cert", "key", "ca"];

/// Adds the name of its variable to the help of each option, and groups the options.
pub fn documented(program: Command) -> Command {
    let document = |command: Command, is_node| {
        let variables = variables(&command, is_node);
        command.mut_args(|option| match variables.iter().find(|(it, _)| it.get_id() == option.get_id()) {
            Some((_, name)) => {
                let help = option.get_help().map(ToString::to_string).unwrap_or_default();
                let is_conditional = !is_node && option.get_long() != Some(CLIENT_OPTIONS[0]);
                let condition = if is_conditional { ", without --servers, --config and --data" } else { "" };
                option.help(format!("{help}\n[env: {name}{condition}]"))
            }
            None => option,
        })
    };
    document(help::grouped(program), true).mut_subcommands(|command| document(command, false))
}

/// Parses the arguments of this process, and those from its environment. Exits if they are not valid.
pub fn parse() -> Cli {
    let program = help::for_terminal(documented(Cli::command()));
    let given = env::args_os().collect::<Vec<_>>();
    let mut names = Ok(());
    if is_node(&given) {
        queue_messages();
        let lossy = |text: OsString| text.to_string_lossy().into_owned();
        let environment = env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
        names = check_names(&program, &environment.collect());
    }
    let parsed = extended(&program, given, value_of).and_then(|arguments| {
        // This comes first, so that `--help` works whatever the environment has.
        let matches = program.try_get_matches_from(arguments)?;
        names.and_then(|()| Cli::from_arg_matches(&matches))
    });
    parsed.unwrap_or_else(|error| {
        log::finish(false);
        error.exit()
    })
}

/// The options of a command that have a variable, each with its name.
fn variables(command: &Command, is_node: bool) -> Vec<(Arg, String)> {
    let is_client = command.get_arguments().any(|option| option.get_long() == Some(CLIENT_OPTIONS[0]));
    let named = |option: &Arg| {
        let long = option.get_long()?;
        let prefix = if is_node {
            NODE_PREFIX
        } else if is_client && CLIENT_OPTIONS.contains(&long) {
            CLIENT_PREFIX
        } else {
            return None;
        };
        Some((option.clone(), variable(prefix, long)))
    };
    command.get_arguments().filter_map(named).collect()
}

/// Whether the command line has no subcommand, which would come first.
fn is_node(arguments: &[OsString]) -> bool {
    arguments.get(1).is_none_or(|first| first.as_encoded_bytes().starts_with(b"-"))
}

fn extended(
    program: &Command,
    mut arguments: Vec<OsString>,
    value_of: impl Fn(&str) -> Option<OsString>,
) -> Result<Vec<OsString>, clap::Error> {
    let is_node = is_node(&arguments);
    let subcommand = arguments.get(1).and_then(|name| program.find_subcommand(name));
    let command = match subcommand {
        Some(command) => command,
        None if is_node => program,
        None => return Ok(arguments),
    };
    let words = arguments.iter().map(|word| word.to_string_lossy()).take_while(|word| word != "--");
    let words: Vec<String> = words.filter_map(|word| word.split('=').next().map(str::to_owned)).collect();
    let has = |word: &str| words.iter().any(|given| given == word);
    // Ignore the variables if the arguments name a cluster: they may describe another one, or be meant only for
    // dqlite-run.
    let names_cluster = !is_node && (has("--config") || has("--servers") || has("--data"));
    if names_cluster || ["-h", "--help", "-V", "--version"].into_iter().any(has) {
        return Ok(arguments);
    }
    let is_given = |option: &&Arg| option.get_long().is_some_and(|long| has(&format!("--{long}")));
    let excludes = |one: &Arg, other: &Arg| command.get_arg_conflicts_with(one).contains(&other);
    let mut added = Vec::new();
    for (option, name) in variables(command, is_node) {
        let overrides =
            |given: &Arg| *given == option || excludes(given, &option) || excludes(&option, given);
        if let Some(value) = value_of(&name)
            && !command.get_arguments().filter(is_given).any(overrides)
        {
            added.extend(argument(&option, &name, &value)?);
        }
    }
    let at = arguments.len().min(if is_node { 1 } else { 2 });
    arguments.splice(at..at, added);
    Ok(arguments)
}

/// The argument that a variable stands for; none for a flag that is off.
fn argument(option: &Arg, name: &str, value: &OsStr) -> Result<Option<OsString>, clap::Error> {
    let invalid = |reason: &str| clap::Error::raw(ErrorKind::InvalidValue, format!("{name}: {reason}\n"));
    let long = option.get_long().unwrap_or_default();
    let takes_value = option.get_action().takes_values();
    let parser = option.get_value_parser();
    if !takes_value || parser.type_id() == clap::value_parser!(bool).type_id() {
        let text = value.to_string_lossy();
        let is_on =
            parse_switch(&text).ok_or_else(|| invalid(&format!("expected true or false, found {text:?}")))?;
        let flag =
            if takes_value { Some(format!("--{long}={is_on}")) } else { is_on.then(|| format!("--{long}")) };
        return Ok(flag.map(OsString::from));
    }
    let mut argument = OsString::from(format!("--{long}="));
    // Values from files and YAML blocks end with a line break.
    argument.push(value.to_str().map_or(value, |text| text.trim().as_ref()));
    // Parse this argument on its own, so that an error can name the variable.
    let alone = Command::new("").no_binary_name(true).arg(
        Arg::new("option")
            .long(long.to_owned())
            .value_name("VALUE")
            .value_parser(parser.clone())
            .value_delimiter(option.get_value_delimiter()),
    );
    match alone.try_get_matches_from([&argument]) {
        Ok(_) => Ok(Some(argument)),
        Err(error) => {
            let text = error.to_string();
            Err(invalid(text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default()))
        }
    }
}

/// Refuses variables with the node's prefix that match no option, as a misspelt option is refused.
fn check_names(program: &Command, environment: &BTreeMap<String, String>) -> Result<(), clap::Error> {
    let known = variables(program, true);
    let is_unknown = |name: &str| {
        name.starts_with(NODE_PREFIX)
            && known.iter().all(|(_, known)| known != name)
            && !describes_service(name, environment)
    };
    let unknown = environment.iter().filter(|(name, value)| !value.is_empty() && is_unknown(name));
    let names: Vec<_> = unknown.map(|(name, _)| name.escape_debug().to_string()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let text = format!(
        "expected the variable of an option, found {}: correct the name or unset it; --help lists the variables\n",
        names.join(", ")
    );
    Err(clap::Error::raw(ErrorKind::UnknownArgument, text))
}

/// Whether Kubernetes or Docker has set this variable, for a Service or a linked container whose name begins with
/// dqlite-node. Both also set `NAME_PORT` to a URL, and Kubernetes sets `NAME_SERVICE_HOST`.
fn describes_service(name: &str, environment: &BTreeMap<String, String>) -> bool {
    let mut services = environment.iter().filter_map(|(other, value)| {
        other.strip_suffix("_SERVICE_HOST").or(other.strip_suffix("_PORT").filter(|_| value.contains("://")))
    });
    services.any(|service| {
        let rest = name.strip_prefix(service).unwrap_or_default();
        ["_PORT", "_NAME"].contains(&rest)
            || ["_PORT_", "_SERVICE_", "_ENV_"].iter().any(|it| rest.starts_with(it))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extend(line: &str, variables: &[(&str, &str)]) -> Result<String, String> {
        let value_of =
            |name: &str| variables.iter().find(|(it, _)| *it == name).map(|(_, value)| value.into());
        let arguments = ["dqlite-node"].into_iter().chain(line.split_whitespace()).map(OsString::from);
        let extended =
            extended(&Cli::command(), arguments.collect(), value_of).map_err(|it| it.to_string())?;
        Ok(extended[1..].join(" ".as_ref()).into_string().unwrap())
    }

    #[test]
    fn every_option_of_a_node_has_a_variable_in_its_help() {
        for option in documented(Cli::command()).get_arguments() {
            let name = variable("DQLITE_NODE_", option.get_long().unwrap());
            assert!(option.get_help().unwrap().to_string().ends_with(&format!("\n[env: {name}]")), "{name}");
        }
    }

    #[test]
    fn the_command_line_goes_before_the_variables() {
        let set = [("DQLITE_NODE_DATA", "a b\n"), ("DQLITE_NODE_JOIN", "a,b"), ("DQLITE_CERT", "c")];
        assert_eq!(extend("", &set).unwrap(), "--data=a b --join=a,b");
        assert_eq!(extend("--data=x --new-cluster", &set).unwrap(), "--data=x --new-cluster");
        assert_eq!(extend("--peers p --data x", &set).unwrap(), "--peers p --data x");
    }

    #[test]
    fn flags_take_the_usual_words() {
        let set = |value| [("DQLITE_NODE_NEW_CLUSTER", value), ("DQLITE_NODE_INSECURE", value)];
        assert_eq!(extend("", &set("1")).unwrap(), "--new-cluster --insecure=true");
        assert_eq!(extend("", &set("False")).unwrap(), "--insecure=false");
    }

    #[test]
    fn commands_take_only_the_variables_of_clients() {
        let set = [("DQLITE_SERVERS", "a"), ("DQLITE_KEY", "k"), ("DQLITE_NODE_MEMORY", "x")];
        assert_eq!(extend("sql app -- --key", &set).unwrap(), "sql --servers=a --key=k app -- --key");
        assert_eq!(extend("status --key b", &set).unwrap(), "status --servers=a --key b");
        for line in [
            "status --servers b",
            "status --servers=b",
            "status --config f",
            "status --data d",
            "check d",
            "stauts",
            "--help",
        ] {
            assert_eq!(extend(line, &set).unwrap(), line);
        }
    }

    #[test]
    fn an_invalid_value_is_refused_with_its_variable() {
        for name in ["DQLITE_NODE_MEMORY", "DQLITE_NODE_PAGES", "DQLITE_NODE_INSECURE"] {
            let error = extend("", &[(name, "much")]).unwrap_err();
            assert!(error.contains(name) && error.contains("much"), "{error}");
        }
    }

    #[test]
    fn only_the_variables_of_options_and_of_services_may_have_the_prefix() {
        let check = |variables: &str| {
            let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            let environment = pairs.map(|(name, value)| (format!("{NODE_PREFIX}{name}"), value.to_owned()));
            check_names(&Cli::command(), &environment.collect()).map_err(|error| error.to_string())
        };
        let kubernetes = "SERVICE_HOST=a SERVICE_PORT=1 SERVICE_PORT_SQL=1 PORT=tcp://a:1 PORT_1_TCP_ADDR=a";
        let docker = "1_PORT=tcp://a:1 1_PORT_1_TCP=tcp://a:1 1_NAME=/a/b 1_ENV_DQLITE_NODE_DATA=/d";
        for variables in ["PAGES=off", "PAGE=", kubernetes, docker] {
            assert_eq!(check(variables), Ok(()), "{variables}");
        }
        for (variables, named) in [
            ("PAGE=off", "found DQLITE_NODE_PAGE:"),
            ("pages=off PORT=9002", "found DQLITE_NODE_PORT, DQLITE_NODE_pages:"),
            (&format!("{kubernetes} METRICS_PORT=9100"), "found DQLITE_NODE_METRICS_PORT:"),
        ] {
            assert!(check(variables).unwrap_err().contains(named), "{variables}");
        }
    }

    #[test]
    fn every_size_and_duration_of_every_command_takes_a_unit() {
        let program = Cli::command();
        for option in program.get_subcommands().chain([&program]).flat_map(Command::get_arguments) {
            let value = match option.get_value_names().and_then(<[_]>::first).map(|name| name.as_str()) {
                Some("SIZE" | "MIB" | "BYTES") => "1G",
                Some("DURATION" | "SECONDS" | "MS") => "5m",
                _ if option.get_id() == "days" => "2w",
                _ => continue,
            };
            assert!(argument(option, "", value.as_ref()).is_ok(), "{}", option.get_id());
        }
    }
}
