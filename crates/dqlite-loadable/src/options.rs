//! The options of a node and of a database, from JSON objects.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use dqlite_embed::{Builder, ErrorKind, Node};
use dqlite_server::settings::NamedOptions;
use serde_json::{Map, Value};

use crate::value::{Argument, Failure, duration};

/// The options that take a path or an address, and for which `false` means `off`.
const FALSE_MEANS_OFF: [&str; 5] = ["address", "archive", "extension", "metrics", "restore-from"];
/// The other options that take a path, an address or a key. A stray `false` must not turn encryption off, or found a
/// second cluster.
const FALSE_IS_REFUSED: [&str; 8] =
    ["archive-recipient", "bind", "ca", "cert", "join", "key", "peers", "restore-identity"];

pub fn builder(directory: &Argument, options: Option<&Argument>) -> Result<Builder, Failure> {
    // The start may run later, when the program has changed its working directory.
    let directory = std::path::absolute(OsStr::from_bytes(directory.bytes("directory")?))
        .map_err(|error| Failure::Node(ErrorKind::Directory, format!("cannot use the directory: {error}")))?;
    entries(options)?.try_fold(Node::builder(directory), |builder, (name, value)| {
        Ok(match NamedOptions::key_of(&name).as_str() {
            "timeout" => {
                let limit = value.as_f64().and_then(duration);
                builder.timeout(
                    limit.ok_or_else(|| invalid(format!("timeout: expected seconds, found {value}")))?,
                )
            }
            "attach-only" => builder.attach_only(
                value.as_bool().ok_or_else(|| invalid(format!("{name}: expected true or false")))?,
            ),
            "config" => builder.config(name_text(&name, &value)?),
            "restore-identity" if value == false => builder,
            key if FALSE_MEANS_OFF.contains(&key) && value == false => builder.option(&name, "off"),
            key if FALSE_MEANS_OFF.contains(&key) || FALSE_IS_REFUSED.contains(&key) => {
                builder.option(&name, name_text(&name, &value)?)
            }
            _ => builder.option(&name, text(&name, &value)?),
        })
    })
}

/// Converts a database's options to the query of a stub's URL. Numbers are seconds in JSON, and milliseconds in the
/// URL.
pub fn query(options: Option<&Argument>) -> Result<String, Failure> {
    let pair = |(name, value): (String, Value)| match value.as_f64().and_then(duration) {
        Some(time) => Ok(format!("{name}={}", time.as_millis())),
        None => Ok(format!("{name}={}", text(&name, &value)?)),
    };
    let pairs = entries(options)?.map(pair).collect::<Result<Vec<_>, Failure>>()?;
    // No value may begin another option, or a comment.
    let escaped: Vec<_> = pairs.iter().map(|it| it.replace('&', "%26").replace('#', "%23")).collect();
    Ok(escaped.join("&"))
}

/// The options that are neither null nor an empty list. An empty list of peers is kept, so that the start can refuse
/// it.
fn entries(options: Option<&Argument>) -> Result<impl Iterator<Item = (String, Value)>, Failure> {
    let object = match options {
        None | Some(Argument::Null) => Map::new(),
        Some(given) => serde_json::from_slice(given.bytes("options")?)
            .map_err(|error| invalid(format!("options: expected a JSON object: {error}")))?,
    };
    let has_value = |value: &Value| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty);
    Ok(object.into_iter().filter(move |it| has_value(&it.1) || (it.0 == "peers" && it.1.is_array())))
}

fn text(name: &str, value: &Value) -> Result<String, Failure> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        Value::Array(items) => {
            Ok(items.iter().map(|it| text(name, it)).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        Value::Null | Value::Object(_) => {
            // Do not print the value: Node.js serialises a buffer as an object, and the buffer may hold a key.
            Err(invalid(format!("{name}: expected text, a number, a boolean or a list of those")))
        }
    }
}

/// As [`text`], but rejects booleans and numbers, so that they do not become file or host names.
fn name_text(name: &str, value: &Value) -> Result<String, Failure> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    match items.iter().find(|item| item.is_boolean() || item.is_number()) {
        Some(item) => {
            Err(invalid(format!("{name}: expected text, found {item}; if that is its name, give \"{item}\"")))
        }
        None => text(name, value),
    }
}

fn invalid(text: String) -> Failure {
    Failure::Node(ErrorKind::InvalidOption, text)
}
