//! A row of the table, and the checks of a value against its row.

use crate::settings::Unit;

/// One setting of a node.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub values: Values,
    /// A number, 0 or 1 for a switch, or the position of a word.
    pub default: u64,
    /// The default of `dqlite-node` and embedded nodes, if it is not that of other hosts.
    pub server_default: Option<u64>,
    /// The library's environment variable; empty if the library does not read the setting.
    pub variable: &'static str,
    /// Another spelling of a word in options, and that word.
    pub synonym: Option<(&'static str, &'static str)>,
    /// The unit of a bare number, for a size or a duration.
    pub unit: Option<Unit>,
    pub flag: Option<Flag>,
}

/// The valid values of a setting. Ranges include both ends.
#[derive(Clone, Copy, Debug)]
pub enum Values {
    /// 0 or 1 in the variable, `true` or `false` in the option.
    Switch,
    Number(u64, u64),
    /// A number in the range, or 0 for none.
    ZeroOr(u64, u64),
    /// An odd number up to this one.
    Odd(u64),
    Words(&'static [&'static str]),
    /// A number, or a name of at most this many bytes.
    Name(usize),
    /// Any text; the code that uses the setting checks it.
    Text,
    /// At most this many files, or `off` for none. The option may be repeated.
    Paths(usize),
}

/// The option of `dqlite-node` for a setting.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without dashes. This is also the key in files.
    pub name: &'static str,
    pub value_name: &'static str,
    pub stored: Stored,
    pub help: &'static str,
}

/// When an option is stored in the data directory. A stored default overrides the library's variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    Always,
    /// If it differs from the default, or the setting has a [`Setting::server_default`].
    Changed,
}

const fn with_values(values: Values) -> Setting {
    Setting { values, default: 0, server_default: None, variable: "", synonym: None, unit: None, flag: None }
}

pub(crate) const fn switch() -> Setting {
    with_values(Values::Switch)
}

pub(crate) const fn number(min: u64, max: u64) -> Setting {
    with_values(Values::Number(min, max))
}

pub(crate) const fn zero_or(min: u64, max: u64) -> Setting {
    with_values(Values::ZeroOr(min, max))
}

pub(crate) const fn odd(max: u64) -> Setting {
    with_values(Values::Odd(max))
}

pub(crate) const fn words(words: &'static [&'static str]) -> Setting {
    with_values(Values::Words(words))
}

pub(crate) const fn name(bytes_max: usize) -> Setting {
    with_values(Values::Name(bytes_max))
}

pub(crate) const fn paths(count_max: usize) -> Setting {
    with_values(Values::Paths(count_max))
}

pub(crate) const fn text() -> Setting {
    with_values(Values::Text)
}

impl Setting {
    pub(crate) const fn default(self, default: u64) -> Self {
        Self { default, ..self }
    }

    pub(crate) const fn server_default(self, default: u64) -> Self {
        Self { server_default: Some(default), ..self }
    }

    pub(crate) const fn variable(self, variable: &'static str) -> Self {
        Self { variable, ..self }
    }

    pub(crate) const fn synonym(self, spelling: &'static str, word: &'static str) -> Self {
        Self { synonym: Some((spelling, word)), ..self }
    }

    pub(crate) const fn unit(self, unit: Unit) -> Self {
        Self { unit: Some(unit), ..self }
    }

    pub(crate) const fn option(
        self,
        name: &'static str,
        value_name: &'static str,
        stored: Stored,
        help: &'static str,
    ) -> Self {
        Self { flag: Some(Flag { name, value_name, stored, help }), ..self }
    }

    /// The name of the option; empty if there is none.
    pub fn key(&self) -> &'static str {
        self.flag.map_or("", |flag| flag.name)
    }

    /// Reads the variable through `lookup`. An error names it, and the valid values.
    /// A size or a duration is returned as a bare number.
    pub fn read(&self, lookup: impl Fn(&str) -> Option<String>) -> Result<Option<String>, String> {
        let name = self.variable;
        let Some(value) = Some(name).filter(|name| !name.is_empty()).and_then(lookup) else {
            return Ok(None);
        };
        let number = match self.unit {
            Some(unit) => {
                Some(unit.parse(&value).map_err(|error| format!("{name}: {error}, found '{value}'"))?)
            }
            None => value.parse().ok(),
        };
        let expected = match self.values {
            Values::Name(_) | Values::Text | Values::Paths(_) => return Ok(Some(value)),
            Values::Words(words) if words.contains(&value.as_str()) => return Ok(Some(value)),
            Values::Words(words) => {
                let (last, others) = words.split_last().unwrap_or((&"", &[]));
                format!("{} or {last}", others.join(", "))
            }
            _ if number.is_some_and(|it| self.allows(it)) => return Ok(number.map(|it| it.to_string())),
            Values::Switch => "a number from 0 to 1".to_owned(),
            Values::Number(min, max) => format!("a number from {min} to {max}"),
            Values::ZeroOr(min, max) => format!("0 or a number from {min} to {max}"),
            Values::Odd(max) => format!("an odd number from 1 to {max}"),
        };
        Err(format!("{name}: expected {expected}, found '{value}'"))
    }

    /// Reads the option's number, which may have a unit if it is a size or a duration.
    pub fn parse_option(&self, text: &str) -> Result<u32, String> {
        match self.unit {
            Some(unit) => unit.parse_within(text, 0..=u32::MAX),
            None => text.parse::<u32>().map_err(|error| error.to_string()),
        }
    }

    /// Checks the number that was given to the option, or the length of the name or list.
    pub fn check_option(&self, found: u64) -> Result<(), String> {
        let unit = self.unit.map_or("", Unit::name);
        let expected = match self.values {
            Values::Switch | Values::Words(_) | Values::Text => return Ok(()),
            _ if self.allows(found) => return Ok(()),
            Values::Number(0, max) => format!("at most {max} {unit}"),
            Values::Number(min, max) => format!("{min} to {max} {unit}"),
            Values::ZeroOr(min, max) => format!("0, or {unit} from {min} to {max}"),
            Values::Odd(max) => format!("an odd number from 1 to {max}"),
            Values::Name(max) => format!("1 to {max} bytes"),
            Values::Paths(max) => format!("at most {max} files"),
        };
        Err(format!("--{}: expected {}, found {found}", self.key(), expected.trim_end()))
    }

    fn allows(&self, number: u64) -> bool {
        match self.values {
            Values::Switch => number <= 1,
            Values::Number(min, max) => (min..=max).contains(&number),
            Values::ZeroOr(min, max) => number == 0 || (min..=max).contains(&number),
            Values::Odd(max) => number % 2 == 1 && number <= max,
            Values::Name(max) => (1..=max as u64).contains(&number),
            Values::Paths(max) => number <= max as u64,
            Values::Words(_) | Values::Text => true,
        }
    }
}
