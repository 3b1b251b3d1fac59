//! Where the stored options came from, so that an option that is taken out of the configuration file or the environment
//! does not persist in the data directory.
//!
//! The origins are comments in the stored options file, since they are no options.

use std::collections::BTreeMap;

use anyhow::ensure;
use dqlite_formats::settings::{ARCHIVE, ARCHIVE_RECIPIENT};
use toml::Table;

use super::Settings;

/// Keys for which no note is logged, since they do not affect a restart: the directory has the address, and a member
/// does not join.
const UNLOGGED_KEYS: [&str; 3] = ["address", "join", "peers"];

/// A source that states all its options again at each start, unlike the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    File,
    Environment,
}

impl Origin {
    fn name(self) -> &'static str {
        match self {
            Self::File => "the configuration file",
            Self::Environment => "the environment",
        }
    }

    fn comment(self) -> String {
        format!("# From {}:", self.name())
    }
}

/// The origin of each option that is not from the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins(BTreeMap<String, Origin>);

impl Origins {
    /// Parses the origins from the text of the stored options file.
    pub fn parse(text: &str) -> Self {
        let mut origins = BTreeMap::new();
        for origin in [Origin::File, Origin::Environment] {
            let comment = origin.comment();
            let keys =
                text.lines().filter_map(|line| line.strip_prefix(&comment)).flat_map(str::split_whitespace);
            origins.extend(keys.map(|key| (key.to_owned(), origin)));
        }
        Self(origins)
    }

    /// The comment lines for the stored options file.
    pub fn comments(&self) -> String {
        let line = |origin: Origin| {
            let keys = self.0.iter().filter(|(_, it)| **it == origin).map(|(key, _)| key.as_str());
            let keys: Vec<_> = keys.collect();
            (!keys.is_empty()).then(|| format!("{} {}\n", origin.comment(), keys.join(" ")))
        };
        [Origin::File, Origin::Environment].into_iter().filter_map(line).collect()
    }
}

/// The sources of options for one start.
pub struct Sources<'a> {
    /// The command line, including the options from the environment.
    pub command_line: &'a Settings,
    pub file: Option<&'a Settings>,
    /// Whether the environment sets this option.
    pub in_environment: &'a dyn Fn(&str) -> bool,
    /// The options that this kind of node has unless it is given others. No note is logged when these are kept.
    pub defaults: &'a Settings,
}

impl Sources<'_> {
    /// The options of this start: the command line takes precedence over the file.
    pub fn given(&self) -> Settings {
        self.command_line.clone().or(self.file.cloned().unwrap_or_default())
    }

    /// Completes the given options with the stored ones, except those that their source has dropped. Also returns lines
    /// for the log, about each option that ends, or stays although this start's sources lack it.
    pub fn merge(&self, kept: &Settings) -> anyhow::Result<(Settings, Vec<String>)> {
        let line = Table::try_from(self.command_line)?;
        let given = Table::try_from(self.given())?;
        let defaults = Table::try_from(self.defaults)?;
        let has_environment =
            Settings::keys().iter().any(|key| (self.in_environment)(key)) || (self.in_environment)("config");
        let is_read = |origin| match origin {
            Origin::File => self.file.is_some(),
            Origin::Environment => has_environment,
        };
        let mut inherited = Table::new();
        let mut notes = Vec::new();
        for (key, value) in Table::try_from(kept)?.into_iter().filter(|(key, _)| !given.contains_key(key)) {
            match kept.origins.0.get(&key) {
                Some(origin) if is_read(*origin) => {
                    let note = format!("{key} is no longer in {}, so {key} = {value} ends", origin.name());
                    if !UNLOGGED_KEYS.contains(&key.as_str()) {
                        notes.push(note);
                    }
                }
                _ => drop(inherited.insert(key, value)),
            }
        }
        let mut settings = self.given().or(inherited.try_into()?);
        check_encryption(&settings, kept)?;
        if self.given().options.is_on(&dqlite_formats::settings::INSECURE) && self.given().tls.is_empty() {
            settings.tls = crate::settings::tls::Options::default();
        }
        for (key, value) in Table::try_from(&settings)? {
            let origin = if !given.contains_key(&key) {
                let origin = kept.origins.0.get(&key).copied();
                if (origin.is_some() || self.file.is_some() || has_environment)
                    && !UNLOGGED_KEYS.contains(&key.as_str())
                    && defaults.get(&key) != Some(&value)
                {
                    notes.push(format!("{key} = {value} is kept from an earlier start"));
                }
                origin
            } else if (self.in_environment)(&key) {
                Some(Origin::Environment)
            } else {
                (!line.contains_key(&key)).then_some(Origin::File)
            };
            settings.origins.0.extend(origin.map(|origin| (key, origin)));
        }
        settings.later.clone_from(&kept.later);
        for key in kept.later.keys() {
            notes.push(format!("{key} is an option of a later release: it stays stored, but has no effect"));
            settings.origins.0.extend(kept.origins.0.get(key).map(|origin| (key.clone(), *origin)));
        }
        Ok((settings, notes))
    }
}

/// Refuses to go on archiving without encryption only because the key is missing, as when a template leaves its variable
/// empty.
fn check_encryption(settings: &Settings, kept: &Settings) -> anyhow::Result<()> {
    let is_set = |value: Option<&str>| value.is_some_and(|it| !matches!(it, "" | "off"));
    let loses_key =
        is_set(kept.options.text(&ARCHIVE_RECIPIENT)) && settings.options.text(&ARCHIVE_RECIPIENT).is_none();
    ensure!(
        !loses_key || !is_set(settings.options.text(&ARCHIVE)),
        "--archive-recipient: expected a key, as at the last start, found none: set it again, or to off for an archive \
         without encryption"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::KEPT;
    use super::*;

    /// Starts with these sources, each as TOML. Returns the options without their origins, and the notes.
    fn start(
        place: &tempfile::TempDir,
        line: &str,
        file: Option<&str>,
        variables: &str,
    ) -> (Settings, String) {
        let command_line = Settings::parse(&format!("{line}\n{variables}")).unwrap();
        let file = file.map(|text| Settings::parse(text).unwrap());
        let in_environment = |key: &str| variables.lines().any(|line| line.starts_with(key));
        let sources = Sources {
            command_line: &command_line,
            file: file.as_ref(),
            in_environment: &in_environment,
            defaults: &Settings::default(),
        };
        let (settings, notes) =
            sources.merge(&Settings::read(&place.path().join(KEPT), true).unwrap()).unwrap();
        settings.keep(place.path()).unwrap();
        (Settings { origins: Origins::default(), ..settings }, notes.join("; "))
    }

    fn expect(settings: &str, notes: &str) -> (Settings, String) {
        (Settings::parse(settings).unwrap(), notes.to_owned())
    }

    #[test]
    fn an_option_that_is_taken_out_of_the_file_ends_even_after_a_start_without_the_file() {
        let place = tempfile::tempdir().unwrap();
        let pages = "pages = 'write'";
        assert_eq!(start(&place, "", Some(pages), ""), expect(pages, ""));
        assert_eq!(
            start(&place, "", None, ""),
            expect(pages, "pages = \"write\" is kept from an earlier start")
        );
        let ended = "pages is no longer in the configuration file, so pages = \"write\" ends";
        assert_eq!(start(&place, "", Some(""), ""), expect("", ended));
        assert_eq!(start(&place, "", None, ""), expect("", ""));
    }

    #[test]
    fn an_option_whose_variable_is_gone_ends() {
        let place = tempfile::tempdir().unwrap();
        start(&place, "", None, "insecure = true\nmemory = 16");
        let ended = "insecure is no longer in the environment, so insecure = true ends";
        assert_eq!(start(&place, "", None, "memory = 16"), expect("memory = 16", ended));
    }

    #[test]
    fn an_archive_loses_its_encryption_only_on_request() {
        let place = tempfile::tempdir().unwrap();
        let archive = "archive = '/a'";
        let encrypted = format!("{archive}\narchive-recipient = 'key'");
        start(&place, "", None, &encrypted);
        let sources = Sources {
            command_line: &Settings::parse(archive).unwrap(),
            file: None,
            in_environment: &|key| key == "archive",
            defaults: &Settings::default(),
        };
        let refused = sources.merge(&Settings::read(&place.path().join(KEPT), false).unwrap()).unwrap_err();
        assert!(refused.to_string().starts_with("--archive-recipient: expected a key"), "{refused}");
        for remedy in [&*format!("{archive}\narchive-recipient = 'off'"), "archive = 'off'"] {
            start(&place, "", None, &encrypted);
            assert_eq!(start(&place, "", None, remedy).0, Settings::parse(remedy).unwrap());
        }
    }

    #[test]
    fn an_option_of_the_command_line_or_an_earlier_release_stays_and_a_start_with_a_file_says_so() {
        let place = tempfile::tempdir().unwrap();
        let insecure = "insecure = true";
        start(&place, insecure, None, "");
        assert_eq!(start(&place, "", None, ""), expect(insecure, ""));
        let kept = "insecure = true is kept from an earlier start";
        assert_eq!(start(&place, "", Some(""), ""), expect(insecure, kept));
    }

    #[test]
    fn options_of_later_releases_stay_stored_with_their_origins() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join(KEPT);
        let head = super::super::HEAD;
        let later = "#++ a = true\n#+++ b = \"\"\"\n#+++ x\n#+++ voters = 7\"\"\"\n#+++ c = { d = [1] }\n\
                     #++++ e = [\n#++++ 1]\n";
        let text = |voters| format!("{head}# From the environment: b\nvoters = {voters}\n{later}");
        std::fs::write(&path, text(5)).unwrap();
        for _ in 0..2 {
            let (_, notes) = start(&place, "voters = 9", None, "");
            assert_eq!(notes.matches("is an option of a later release").count(), 4, "{notes}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text(9));
        }
        let refused = Settings::parse(&format!("{head}required = true\n")).unwrap_err();
        assert!(refused.to_string().ends_with("found 'required'"), "{refused}");
    }
}
