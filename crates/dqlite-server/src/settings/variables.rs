//! The environment variables for the options of a node.

use std::env;
use std::ffi::OsString;
use std::path::Path;

use dqlite::admin::SettingValues;
use dqlite_formats::settings::{MEMORY_MIB, Setting, Unit};

use crate::files;

pub const NODE_PREFIX: &str = "DQLITE_NODE_";

/// Whether the environment sets this option of a node.
pub fn sets(option: &str) -> bool {
    value_of(&variable(NODE_PREFIX, option)).is_some()
}

/// Refuses to create a node in an ancestor of `DQLITE_NODE_DATA`, such as a container's volume: the server would start
/// with the empty subdirectory instead. Any other mismatch gets a warning.
pub fn check_data_directory(target: &Path) -> anyhow::Result<()> {
    let name = variable(NODE_PREFIX, "data");
    let Some(data) = value_of(&name) else { return Ok(()) };
    let data = files::resolve(Path::new(&data))?;
    let new = files::resolve(target)?;
    if data != new {
        let text =
            format!("{name} is {}, so a node would not start with {}", data.display(), target.display());
        anyhow::ensure!(!data.starts_with(&new), "{text}: use --new {}; nothing was changed", data.display());
        crate::messages::warn(format_args!("{text} unless it gets --data"));
    }
    Ok(())
}

/// An empty variable counts as unset, since templates often leave variables empty.
pub fn value_of(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

pub fn variable(prefix: &str, option: &str) -> String {
    format!("{prefix}{}", option.to_uppercase().replace('-', "_"))
}

/// Sets the memory budget of nodes, in MiB.
pub fn set_memory(values: &mut SettingValues, mib: u64) -> anyhow::Result<()> {
    MEMORY_MIB.check_option(mib).map_err(anyhow::Error::msg)?;
    let name = MEMORY_MIB.variable;
    if env::var(name).is_ok_and(|other| Unit::Mib.parse(&other) != Ok(mib)) {
        crate::messages::remark(format_args!("{name} is ignored, the node has --memory {mib}: change that"));
    }
    values.set_number(&MEMORY_MIB, mib);
    Ok(())
}

/// Whether the environment has the library's variable, which takes precedence over a default of the program.
pub fn sets_for_library(setting: &Setting) -> bool {
    env::var_os(setting.variable).is_some()
}
