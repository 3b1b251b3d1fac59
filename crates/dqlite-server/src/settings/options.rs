//! The values of the options in the table of `dqlite_formats::settings`: parsed, merged, stored and passed to the library, each
//! as its row says.

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use dqlite::admin::SettingValues;
use dqlite_formats::settings::{ALL, Flag, Setting, Stored, Values};
use dqlite_formats::text::parse_switch;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use crate::files::text_file::excerpt;

/// The options that were given, by name. Each value has the type of its row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Table")]
pub struct Options(Table);

impl Options {
    /// The text, name or word that was given.
    pub fn text(&self, setting: &Setting) -> Option<&str> {
        self.0.get(setting.key())?.as_str()
    }

    /// The files that were given, as absolute paths.
    pub fn paths(&self, setting: &Setting) -> Vec<&str> {
        self.0
            .get(setting.key())
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect()
    }

    /// The number that was given, 0 or 1 for a switch, the position of a word, the code of a name, or the length of a list.
    pub fn given(&self, setting: &Setting) -> Option<u64> {
        match (self.0.get(setting.key())?, setting.values) {
            (Value::String(word), Values::Words(words)) => {
                Some(words.iter().position(|it| it == word)? as u64)
            }
            (Value::String(name), Values::Name(_)) => Some(code(name)),
            (Value::Array(list), _) => Some(list.len() as u64),
            (Value::Boolean(is_on), _) => Some(u64::from(*is_on)),
            (value, _) => value.as_integer()?.try_into().ok(),
        }
    }

    /// As [`Self::given`], or the default.
    pub fn number(&self, setting: &Setting) -> u64 {
        self.given(setting).or(setting.server_default).unwrap_or(setting.default)
    }

    pub fn is_on(&self, setting: &Setting) -> bool {
        self.number(setting) == 1
    }

    pub fn set(&mut self, setting: &Setting, value: impl Into<Value>) {
        self.0.insert(setting.key().to_owned(), value.into());
    }

    /// These options, and those of `other` that these lack.
    pub fn or(self, mut other: Self) -> Self {
        other.0.extend(self.0);
        other
    }

    /// Refuses values that are out of range.
    pub fn check(&self) -> anyhow::Result<()> {
        for setting in ALL {
            let found = self.text(setting).map(|text| text.len() as u64).or(self.given(setting));
            if let Some(found) = found {
                setting.check_option(found).map_err(anyhow::Error::msg)?;
            }
        }
        Ok(())
    }

    /// The given options that are also settings of the library.
    pub fn for_library(&self) -> SettingValues {
        let mut values = SettingValues::default();
        for setting in ALL.iter().filter(|setting| !setting.variable.is_empty()) {
            if let Some(text) = self.text(setting) {
                values.set_text(setting, text);
            } else if let Some(number) = self.given(setting) {
                values.set_number(setting, number);
            }
        }
        values
    }

    /// The lines for the end of the stored file.
    pub fn stored_lines(&self) -> anyhow::Result<String> {
        let mut lines = String::new();
        for (setting, flag) in rows() {
            // Release 11 has the library's default in place of a server's, so it needs either value after a downgrade.
            let is_stored = flag.stored == Stored::Always
                || setting.server_default.is_some()
                || self.given(setting) != Some(setting.default);
            if !is_stored {
                continue;
            }
            let Some(value) = self.0.get(flag.name) else { continue };
            lines += &toml::to_string(&Table::from_iter([(flag.name.to_owned(), value.clone())]))?;
        }
        Ok(lines)
    }
}

/// The settings that have an option.
fn rows() -> impl Iterator<Item = (&'static Setting, Flag)> {
    ALL.iter().filter_map(|setting| Some((setting, setting.flag?)))
}

/// The number that the protocol carries for a name: the FNV-1a hash, on which all releases must agree.
fn code(name: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    name.parse().unwrap_or_else(|_| name.bytes().fold(0xcbf2_9ce4_8422_2325, step))
}

/// Checks the type of a value, and returns its usual spelling.
fn typed(setting: &Setting, value: Value) -> Result<Value, toml::de::Error> {
    let expected =
        |what, text: &str| toml::de::Error::custom(format!("expected {what}, found {}", excerpt(text)));
    Ok(match (setting.values, value) {
        (Values::Switch, Value::String(text)) => {
            parse_switch(&text).ok_or_else(|| expected("true or false", &text))?.into()
        }
        (Values::Switch, Value::Integer(number @ 0..=1)) => (number == 1).into(),
        (Values::Switch, value) => value.try_into::<bool>()?.into(),
        // Stored as a bare number, which all releases read.
        (Values::Number(..) | Values::ZeroOr(..), Value::String(text)) => {
            let refuse = |error| toml::de::Error::custom(format!("{error}, found {text:?}"));
            setting.parse_option(text.trim()).map_err(refuse)?.into()
        }
        (Values::Odd(_), Value::String(text)) => {
            text.trim().parse::<u32>().map_err(|_| expected("an odd number", &text))?.into()
        }
        (Values::Number(..) | Values::ZeroOr(..) | Values::Odd(_), Value::Float(number))
            if number.fract() == 0.0 =>
        {
            typed(setting, number.to_string().into())?
        }
        (Values::Number(..) | Values::ZeroOr(..) | Values::Odd(_), value) => value.try_into::<u32>()?.into(),
        (Values::Text, list @ Value::Array(_))
            if setting.flag.is_some_and(|it| it.value_name.ends_with(",...")) =>
        {
            list.try_into::<Vec<String>>()?.join(",").into()
        }
        (Values::Text, value) => value.try_into::<String>()?.trim().into(),
        (Values::Paths(_), Value::String(list)) => absolute_paths(list.split(','))?,
        (Values::Paths(_), list) => {
            absolute_paths(list.try_into::<Vec<String>>()?.iter().map(String::as_str))?
        }
        (Values::Words(words), value) => {
            let given = value.try_into::<String>()?.trim().to_ascii_lowercase();
            let word = setting.synonym.filter(|(other, _)| *other == given).map_or(&*given, |(_, word)| word);
            if !words.contains(&word) {
                return Err(toml::de::Error::unknown_variant(word, words));
            }
            word.into()
        }
        (Values::Name(_), Value::Integer(number @ 0..)) => number.to_string().into(),
        (Values::Name(_), name @ Value::String(_)) => name,
        (Values::Name(_), _) => {
            let key = setting.key();
            return Err(serde::de::Error::custom(format!("{key}: expected a name, or a number from 0")));
        }
    })
}

/// Makes the paths absolute, since the next start may have another working directory.
fn absolute_paths<'a>(given: impl Iterator<Item = &'a str>) -> Result<Value, toml::de::Error> {
    let given: Vec<_> = given.map(str::trim).filter(|path| !path.is_empty()).collect();
    if given == ["off"] {
        return Ok(Value::Array(Vec::new()));
    }
    let paths = given.iter().map(std::path::absolute);
    let paths = paths.collect::<Result<Vec<_>, _>>().map_err(toml::de::Error::custom)?;
    Value::try_from(paths).map_err(toml::de::Error::custom)
}

impl TryFrom<Table> for Options {
    type Error = String;

    fn try_from(mut given: Table) -> Result<Self, String> {
        let mut options = Self::default();
        for (setting, flag) in rows() {
            if let Some(value) = given.remove(flag.name) {
                options.set(setting, typed(setting, value).map_err(|error| error.message().to_owned())?);
            }
        }
        Ok(options)
    }
}

impl Args for Options {
    fn augment_args(command: Command) -> Command {
        command.args(rows().map(|(setting, flag)| {
            let option = Arg::new(flag.name).long(flag.name).value_name(flag.value_name).help(flag.help);
            let possible = |word: &&'static str| {
                let synonym = setting.synonym.filter(|(_, of)| of == word).map(|(other, _)| other);
                PossibleValue::new(*word).aliases(synonym)
            };
            match setting.values {
                Values::Switch => option
                    .value_parser(value_parser!(bool))
                    .num_args(0..=1)
                    .default_missing_value("true")
                    .require_equals(true),
                Values::Number(..) | Values::ZeroOr(..) | Values::Odd(_) => {
                    option.value_parser(|text: &str| setting.parse_option(text))
                }
                Values::Words(words) => {
                    option.value_parser(PossibleValuesParser::new(words.iter().map(possible)))
                }
                Values::Name(_) | Values::Text => option.value_parser(value_parser!(String)),
                Values::Paths(_) => option.action(ArgAction::Append).value_delimiter(','),
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let entry = |(setting, Flag { name, .. }): (&Setting, Flag)| {
            let value: Value = match setting.values {
                Values::Paths(_) => matches.get_many::<String>(name)?.cloned().collect::<Vec<_>>().into(),
                Values::Switch => (*matches.get_one::<bool>(name)?).into(),
                Values::Number(..) | Values::ZeroOr(..) | Values::Odd(_) => {
                    (*matches.get_one::<u32>(name)?).into()
                }
                Values::Words(_) | Values::Name(_) | Values::Text => {
                    matches.get_one::<String>(name)?.as_str().into()
                }
            };
            Some((name.to_owned(), value))
        };
        Self::try_from(rows().filter_map(entry).collect::<Table>())
            .map_err(|error| clap::Error::raw(clap::error::ErrorKind::InvalidValue, error))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dqlite_formats::settings::{FAILURE_DOMAIN_NAME, LOG_LEVEL};

    use super::*;

    fn parse(text: &str) -> Options {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn a_failure_domain_is_a_number_or_a_name_and_is_stored() {
        for (value, code) in
            [("7", 7), ("'18446744073709551615'", u64::MAX), ("'foobar'", 0x8594_4171_f739_67e8)]
        {
            let options = parse(&format!("failure-domain = {value}"));
            let stored = options.stored_lines().unwrap();
            assert_eq!(parse(&stored), options);
            assert_eq!(options.number(&FAILURE_DOMAIN_NAME), code);
        }
    }

    /// A new option must be stored as a comment instead, or it prevents a downgrade: see `compatibility`.
    #[test]
    fn the_oldest_peer_release_knows_every_stored_key() {
        let known = "insecure metrics pages memory reads defensive voters standbys failure-domain role-grace \
            network-latency never-vote forget-after lead exact-nulls keep-log-for slow-statement extension archive \
            archive-interval archive-keep-for archive-recipient archive-read-back restore-if-empty restore-from \
            restore-identity log-level";
        assert_eq!(rows().map(|(_, flag)| flag.name).collect::<Vec<_>>().join(" "), known);
    }

    #[test]
    fn only_a_list_may_be_an_array() {
        assert_eq!(parse("archive-recipient = ['a', 'b']"), parse("archive-recipient = 'a,b'"));
        toml::from_str::<Options>("archive = ['a', 'b']").unwrap_err();
    }

    #[test]
    fn defaults_are_not_stored() {
        let given = parse(
            "voters = 3\nstandbys = 3\nfailure-domain = 0\nrole-grace = 60\nnetwork-latency = 0\nlog-level = 'info'\n\
             defensive = false",
        );
        assert_eq!(given.stored_lines().unwrap(), "");
    }

    #[test]
    fn either_value_is_stored_where_a_server_has_a_default_of_its_own() {
        for line in ["exact-nulls = true", "exact-nulls = false"] {
            assert_eq!(parse(line).stored_lines().unwrap(), format!("{line}\n"));
        }
    }

    #[test]
    fn the_command_line_and_a_file_give_the_same_values() {
        let line = "node --defensive --voters 5 --failure-domain 7 --log-level warning --metrics a:1";
        let matches = Options::augment_args(Command::new("node")).get_matches_from(line.split(' '));
        let file =
            parse("defensive = true\nvoters = 5\nfailure-domain = 7\nlog-level = 'warn'\nmetrics = ' a:1'");
        assert_eq!(Options::from_arg_matches(&matches).unwrap(), file);
        assert_eq!(file.number(&LOG_LEVEL), 3);
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for (text, reason) in [
            ("voters = 0", "--voters: expected an odd number from 1 to 99, found 0"),
            ("voters = 4", "--voters: expected an odd number from 1 to 99, found 4"),
            ("voters = 101", "--voters: expected an odd number from 1 to 99, found 101"),
            ("standbys = 100", "--standbys: expected at most 99, found 100"),
            ("role-grace = 86401", "--role-grace: expected at most 86400 seconds, found 86401"),
            ("network-latency = 3600001", "--network-latency: expected at most 3600000 ms, found 3600001"),
            ("failure-domain = ''", "--failure-domain: expected 1 to 255 bytes, found 0"),
        ] {
            assert_eq!(parse(text).check().unwrap_err().to_string(), reason);
        }
    }

    #[test]
    fn sizes_and_durations_take_units_and_are_stored_without() {
        let line = "node --memory 1G --role-grace 5m --network-latency 0.5s";
        let matches = Options::augment_args(Command::new("node")).get_matches_from(line.split(' '));
        let file = parse("memory = '1 GiB'\nrole-grace = '300'\nnetwork-latency = '500ms'");
        assert_eq!(Options::from_arg_matches(&matches).unwrap(), file);
        assert_eq!(file.stored_lines().unwrap(), "memory = 1024\nrole-grace = 300\nnetwork-latency = 500\n");
    }

    #[test]
    fn extensions_are_stored_as_absolute_paths_until_they_are_switched_off() {
        let line = "node --extension /a,/b --extension c";
        let matches = Options::augment_args(Command::new("node")).get_matches_from(line.split(' '));
        let options = Options::from_arg_matches(&matches).unwrap();
        assert_eq!(options, parse("extension = '/a, /b, c'"));
        let stored = format!("extension = [\"/a\", \"/b\", {:?}]\n", std::path::absolute("c").unwrap());
        assert_eq!(options.stored_lines().unwrap(), stored);
        assert_eq!(parse(&stored), options);
        assert_eq!(parse("extension = 'off'").or(options).stored_lines().unwrap(), "");
        let refused = parse(&format!("extension = '{}'", "a,".repeat(65))).check().unwrap_err();
        assert_eq!(refused.to_string(), "--extension: expected at most 64 files, found 65");
    }
}
