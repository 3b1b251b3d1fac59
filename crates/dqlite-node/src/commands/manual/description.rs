//! The command line, the settings and the refusals of a start as JSON, from which `tools/reference` writes the manual's reference.

use clap::{Arg, Command};
use dqlite_formats::settings::{Setting, Unit, Values};
use dqlite_server::refusal;
use serde_json::{Value, json};

use super::help::{COMMAND_GROUPS, USUAL_STATUSES, examples, exit_statuses};

pub fn describe(program: Command) -> Value {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let settings: Value = dqlite_formats::settings::ALL.iter().map(setting).collect();
    let refusals: Value = refusal::catalogue().iter().map(refusal).collect();
    json!({ "program": command(&mut program), "groups": COMMAND_GROUPS, "settings": settings, "refusals": refusals })
}

fn refusal(entry: &refusal::Entry) -> Value {
    let kind = entry.refusal.as_ref().map(|it| format!("{:?}", it.kind()));
    json!({ "subject": entry.subject, "message": entry.message, "kind": kind, "cause": entry.cause })
}

fn command(found: &mut Command) -> Value {
    let usage = found.render_usage().to_string();
    let commands: Value = found.get_subcommands_mut().filter(|it| !it.is_hide_set()).map(command).collect();
    let arguments: Value = found.get_arguments().filter(|it| !it.is_hide_set()).map(argument).collect();
    json!({
        "name": found.get_name(),
        "summary": found.get_about().map(ToString::to_string),
        "about": found.get_long_about().or(found.get_about()).map(ToString::to_string),
        "details": found.get_after_long_help().or(found.get_after_help()).map(ToString::to_string),
        "statuses": Some(exit_statuses(found.get_name())).filter(|it| *it != USUAL_STATUSES),
        "examples": examples(found.get_name()).collect::<Value>(),
        "usage": usage,
        "arguments": arguments,
        "commands": commands,
    })
}

fn argument(found: &Arg) -> Value {
    let has_default = found.get_action().takes_values() && !found.is_hide_default_value_set();
    let defaults = if has_default { found.get_default_values() } else { &[] };
    let choices = found.get_possible_values().into_iter().filter(|it| !it.is_hide_set());
    let choices = choices.map(|it| json!([it.get_name(), it.get_help().map(ToString::to_string)]));
    json!({
        "form": found.to_string(),
        "heading": found.get_help_heading(),
        "long": found.get_long(),
        "short": found.get_short(),
        "help": found.get_long_help().or(found.get_help()).map(ToString::to_string),
        "defaults": defaults.iter().map(|it| it.to_string_lossy()).collect::<Value>(),
        "choices": choices.collect::<Value>(),
    })
}

fn setting(row: &Setting) -> Value {
    let unit = row.unit.map_or("", Unit::name);
    let values = match row.values {
        Values::Switch => "0 or 1".to_owned(),
        Values::Number(min, max) => format!("{min} to {max} {unit}"),
        Values::ZeroOr(min, max) => format!("0, or {min} to {max} {unit}"),
        Values::Odd(max) => format!("an odd number from 1 to {max}"),
        Values::Words(words) => format!("`{}`", words.join("`, `")),
        Values::Name(max) => format!("1 to {max} bytes"),
        Values::Paths(max) => format!("at most {max} files"),
        Values::Text => String::new(),
    };
    let default = match row.values {
        Values::Words(words) => {
            words.iter().zip(0..).find(|(_, at)| *at == row.default).map(|(it, _)| format!("`{it}`"))
        }
        Values::Switch | Values::Number(..) | Values::Odd(_) => Some(row.default.to_string()),
        // Without a value these are off, or depend on the machine.
        Values::ZeroOr(..) | Values::Name(_) | Values::Paths(_) | Values::Text => None,
    };
    json!({ "variable": row.variable, "option": row.key(), "default": default, "values": values.trim_end() })
}
