//! Options as a program gives them: a text for each name, which may be spelled `log-level`, `log_level` or `logLevel`.
//! Each is read by its row in the table. No error shows a value that may be a key.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::{self, Debug, Formatter};
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use toml::Table;

use super::{Settings, letters, text_file};

/// Substrings that identify keys in PEM, in PEM that is encoded with Base64, and in the format of age.
const KEY_MARKS: [&str; 4] = ["-----BEGIN", "PRIVATE KEY", "LS0tLS1CRUdJT", "AGE-SECRET-KEY-"];

/// The caller's spelling and the value, by the key of the configuration file.
#[derive(Clone, Default)]
pub struct NamedOptions(BTreeMap<String, (String, OsString)>);

impl NamedOptions {
    /// The name as the configuration file spells it.
    pub fn key_of(name: &str) -> String {
        let spell = |letter: char| match letter {
            '_' => "-".to_owned(),
            'A'..='Z' => format!("-{}", letter.to_ascii_lowercase()),
            _ => letter.to_string(),
        };
        name.chars().map(spell).collect()
    }

    pub fn set(&mut self, name: &str, value: OsString) {
        self.0.insert(Self::key_of(name), (name.to_owned(), value));
    }

    /// Refuses a blank list of peers, here or in the configuration file, unless another option names nodes.
    /// Its usual cause is an unset variable, and each machine would then take writes in a cluster of its own. A blank
    /// `join` is how a shared configuration describes the first node.
    pub fn check_peers(&self, config: Option<&Path>) -> anyhow::Result<()> {
        let file = config.map(Settings::read_config).transpose()?.unwrap_or_default();
        let settings = self.parse()?.checked()?.or(file);
        if !settings.peers.is_empty() || !settings.join.is_empty() {
            return Ok(());
        }
        let written: Table = config.map(text_file::read).transpose()?.unwrap_or_default().parse()?;
        ensure!(
            !self.0.contains_key("peers") && !written.keys().any(|key| letters(key) == "peers"),
            "peers: expected addresses, found a blank list: check where it comes from, or leave the option out to run alone"
        );
        Ok(())
    }

    /// The option's name as the caller has written it, or else as a configuration file has it.
    pub fn spelling<'a>(&'a self, key: &'a str) -> &'a str {
        self.0.get(key).map_or(key, |(name, _)| name)
    }

    pub fn parse(&self) -> anyhow::Result<Settings> {
        let known = Settings::keys();
        let mut table = Table::new();
        for (key, (name, value)) in &self.0 {
            ensure!(known.contains(key), "expected one of the options {}, found {name:?}", known.join(", "));
            ensure!(key != "data", "data: the directory is an argument of its own");
            let text = value.to_str().with_context(|| format!("{name}: expected UTF-8"))?;
            ensure!(
                !KEY_MARKS.iter().any(|mark| text.contains(mark)),
                "{name}: found the text of a key or a certificate: options take those only as the names of files"
            );
            let entry = Table::from_iter([(key.clone(), text.into())]);
            entry.clone().try_into::<Settings>().map_err(|error| anyhow!("{name}: {}", error.message()))?;
            table.extend(entry);
        }
        Ok(table.try_into()?)
    }

    /// Rewrites each `--option` in an error message as the caller spells it. A clause with a command keeps its flags.
    pub fn respell(&self, message: &str) -> String {
        let known = Settings::keys();
        let mut parts = message.split("--");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let key = part.split(|it: char| !it.is_ascii_lowercase() && it != '-').next().unwrap_or_default();
            let clause = text.rsplit([';', ',', '(', ')']).next().unwrap_or_default();
            let is_word = clause.is_empty() || clause.ends_with([' ', '`']);
            if is_word && !clause.contains("dqlite-node ") && known.iter().any(|it| it == key) {
                text.push_str(&part.replacen(key, self.spelling(key), 1));
            } else {
                text.extend(["--", part]);
            }
        }
        text
    }
}

impl Debug for NamedOptions {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::{NamedOptions, Settings};

    #[test]
    fn each_option_takes_what_the_command_line_takes() {
        let mut command = Settings::augment_args(Command::new("node"));
        for key in Settings::keys().iter().filter(|key| *key != "data") {
            for value in ["3", "true", "off", "5m", "warning", "a:1,b:1"] {
                let Ok(line) = command.try_get_matches_from_mut(["node", &format!("--{key}={value}")]) else {
                    continue;
                };
                let mut named = NamedOptions::default();
                named.set(&key.replace('-', "_"), value.into());
                assert_eq!(named.parse().ok(), Settings::from_arg_matches(&line).ok(), "{key}={value}");
            }
        }
    }

    #[test]
    fn options_are_respelled_and_commands_and_paths_are_not() {
        let mut named = NamedOptions::default();
        named.set("roleGrace", "1".into());
        let message = "--role-grace: /a--key (dqlite-node restore --address A), or --bind";
        assert_eq!(named.respell(message), "roleGrace: /a--key (dqlite-node restore --address A), or bind");
    }
}
