//! The settings of S3, from environment variables and from the profiles of the AWS tools.
//!
//! Invariant: an [`Environment`] names whole credentials or allows the machine's role. With neither, object_store would
//! ask the cloud's metadata address.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

/// The variable that, set to `false`, allows the credentials of the cloud's metadata service.
const METADATA: &str = "AWS_EC2_METADATA_DISABLED";

/// The keys of a profile, and the variables that they stand for. If two keys map to one variable, the first wins.
const PROFILE_KEYS: [(&str, &str); 7] = [
    ("aws_access_key_id", "AWS_ACCESS_KEY_ID"),
    ("aws_secret_access_key", "AWS_SECRET_ACCESS_KEY"),
    ("aws_session_token", "AWS_SESSION_TOKEN"),
    ("region", "AWS_DEFAULT_REGION"),
    ("s3.endpoint_url", "AWS_ENDPOINT_URL"),
    ("endpoint_url", "AWS_ENDPOINT_URL"),
    ("ca_bundle", "AWS_CA_BUNDLE"),
];

type Values = BTreeMap<String, String>;

/// Checked variables, without empty ones and without the spaces and newlines that files of secrets add.
pub struct Environment(Values);

impl Environment {
    pub fn read(variables: &[(String, String)]) -> anyhow::Result<Self> {
        let trimmed = variables.iter().map(|(name, value)| (name.clone(), trim(value).to_owned()));
        let mut all = Self(trimmed.filter(|(_, value)| !value.is_empty()).collect());
        let has_a_key = all.get("AWS_ACCESS_KEY_ID").or(all.get("AWS_SECRET_ACCESS_KEY")).is_some();
        // If the variables have credentials, ignore the profile: it may be meant for other programs, and set
        // another endpoint.
        if !has_a_key && !all.names_credentials() {
            all.add_profile()?;
        }
        ensure!(
            all.names_credentials(),
            "expected AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a profile in ~/.aws/credentials, or \
             {METADATA}=false to use the machine's role"
        );
        all.check()?;
        all.check_token_service().map(|()| all)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The value as a path, which may begin with `~`.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        let value = self.get(name)?;
        Some(value.strip_prefix("~/").and_then(|rest| self.in_home(rest)).unwrap_or_else(|| value.into()))
    }

    pub fn builder(&self) -> AmazonS3Builder {
        self.options()
            .fold(AmazonS3Builder::new(), |builder, (_, key, value)| builder.with_config(key, value))
    }

    /// Says which value cannot be sent in a header, such as a key with a typographic quote. It shows no secret.
    pub fn unsendable(&self) -> Option<String> {
        let is_sent = |key: &Key| match key {
            Key::AccessKeyId | Key::Token => self.has(&Key::AccessKeyId),
            Key::DefaultRegion => !self.has(&Key::Region),
            other => *other == Key::Region,
        };
        self.options().filter(|(_, key, _)| is_sent(key)).find_map(|(name, _, value)| {
            let (position, odd) = (1..).zip(value.chars()).find(|(_, it)| !it.is_ascii())?;
            Some(format!(
                "{name}: expected only ASCII, found U+{:04X} as character {position}",
                u32::from(odd)
            ))
        })
    }

    fn in_home(&self, name: &str) -> Option<PathBuf> {
        self.get("HOME").map(|home| Path::new(home).join(name))
    }

    /// The variables that object_store knows.
    fn options(&self) -> impl Iterator<Item = (&str, Key, &str)> {
        let of_aws = self.0.iter().filter(|(name, _)| name.starts_with("AWS_"));
        of_aws.filter_map(|(name, value)| Some((&**name, name.to_ascii_lowercase().parse().ok()?, &**value)))
    }

    fn has(&self, key: &Key) -> bool {
        self.options().any(|(_, found, _)| found == *key)
    }

    fn names_credentials(&self) -> bool {
        let sources: [&[Key]; 4] = [
            &[Key::AccessKeyId, Key::SecretAccessKey],
            &[Key::WebIdentityTokenFile, Key::RoleArn],
            &[Key::ContainerCredentialsRelativeUri],
            &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
        ];
        sources.iter().any(|keys| keys.iter().all(|key| self.has(key)))
            || self.get(METADATA).is_some_and(|it| it.eq_ignore_ascii_case("false"))
    }

    /// Refuses values with which object_store would panic. No error shows a secret.
    fn check(&self) -> anyhow::Result<()> {
        let is_url = |text: &str| {
            url::Url::parse(text).is_ok()
                && text.parse::<http::Uri>().is_ok_and(|it| matches!(it.scheme_str(), Some("http" | "https")))
        };
        for (name, key, value) in self.options() {
            let is_overridden = key == Key::Endpoint && self.has(&Key::S3Endpoint);
            match key {
                Key::AccessKeyId | Key::SecretAccessKey | Key::Token | Key::Region | Key::DefaultRegion => {
                    ensure!(
                        !value.contains(char::is_control),
                        "{name}: expected one line without control characters"
                    );
                }
                Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::ContainerCredentialsFullUri => {
                    ensure!(
                        is_overridden || is_url(value),
                        "{name}: expected http://HOST or https://HOST, found {value}"
                    );
                }
                _ => {}
            }
        }
        let region = self.builder().get_config_value(&Key::Region).unwrap_or_default();
        let is_in_host = self.has(&Key::RoleArn) || !(self.has(&Key::Endpoint) || self.has(&Key::S3Endpoint));
        ensure!(
            !is_in_host || region.chars().all(|it| it.is_ascii_alphanumeric() || "-.".contains(it)),
            "AWS_REGION: expected a name such as eu-west-1, found {region}"
        );
        Ok(())
    }

    /// Refuses a web identity for another store than Amazon's, unless the service that takes its token is named.
    /// object_store would send the token to Amazon.
    fn check_token_service(&self) -> anyhow::Result<()> {
        let sends_token =
            self.has(&Key::WebIdentityTokenFile) && self.has(&Key::RoleArn) && !self.has(&Key::AccessKeyId);
        let builder = self.builder();
        let store = builder.get_config_value(&Key::S3Endpoint).or(builder.get_config_value(&Key::Endpoint));
        let host = store.and_then(|it| Some(it.parse::<http::Uri>().ok()?.host()?.to_ascii_lowercase()));
        if let Some(host) = host.filter(|host| sends_token && !is_amazon_s3(host)) {
            ensure!(
                self.has(&Key::StsEndpoint),
                "expected AWS_ENDPOINT_URL_STS for a web identity and the store {host}, found none: set it to the \
                 service that is to get the token, which is often the store itself"
            );
        }
        Ok(())
    }

    fn add_profile(&mut self) -> anyhow::Result<()> {
        let chosen = self.get("AWS_PROFILE").or(self.get("AWS_DEFAULT_PROFILE"));
        let name = chosen.unwrap_or("default");
        let config = self.read_file("AWS_CONFIG_FILE", ".aws/config")?;
        let mut profile = section(&config, name);
        profile.extend(section(&config, &format!("profile {name}")));
        profile.extend(section(&self.read_file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")?, name));
        if let Some(services) = profile.get("services") {
            profile.extend(section(&config, &format!("services {services}")));
        }
        ensure!(chosen.is_none() || !profile.is_empty(), "AWS_PROFILE: there is no profile '{name}'");
        let others = ["role_arn", "sso_session", "sso_start_url", "credential_process"];
        if let Some(key) = others.iter().find(|key| profile.contains_key(**key)) {
            bail!(
                "the profile '{name}' has {key}, which is not supported: use aws configure export-credentials"
            );
        }
        // A token from the environment does not belong to the profile's keys.
        self.0.remove("AWS_SESSION_TOKEN");
        for (key, variable) in PROFILE_KEYS {
            let is_given = variable.to_ascii_lowercase().parse().is_ok_and(|key| self.has(&key));
            if let Some(value) = profile.remove(key)
                && !is_given
            {
                self.0.entry(variable.to_owned()).or_insert(value);
            }
        }
        Ok(())
    }

    /// A service may be denied its home directory, so only a file that the variable names must be readable.
    fn read_file(&self, variable: &str, default: &str) -> anyhow::Result<String> {
        let Some(path) = self.path(variable).or(self.in_home(default)) else { return Ok(String::new()) };
        match dqlite_wire::read_small_file(&path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound || self.get(variable).is_none() => {
                Ok(String::new())
            }
            Err(error) => Err(error).with_context(|| format!("{variable}: cannot read {}", path.display())),
        }
    }
}

/// Whether this is an endpoint of Amazon S3, and not a machine that somebody rents from Amazon.
fn is_amazon_s3(host: &str) -> bool {
    let service = [".amazonaws.com", ".amazonaws.com.cn"]
        .iter()
        .find_map(|it| host.trim_end_matches('.').strip_suffix(it));
    service.is_some_and(|it| it.split('.').any(|label| label.starts_with("s3")) && !it.contains(".elb"))
}

fn trim(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}')
}

/// The values in a section of an INI file. A key that is indented below `s3 =` is `s3.KEY`.
fn section(text: &str, title: &str) -> Values {
    let mut values = Values::new();
    let mut is_inside = false;
    let mut parent = None::<(usize, String)>;
    for line in text.lines().filter(|line| !trim(line).starts_with(['#', ';'])) {
        if let Some((found, _)) = trim(line).strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = found.split_whitespace().eq(title.split_whitespace());
            parent = None;
        } else if is_inside && let Some((key, value)) = line.split_once('=') {
            let indent = key.len() - key.trim_start().len();
            let key = trim(key).to_ascii_lowercase();
            let value = trim(value).to_owned();
            parent = parent.filter(|(above, _)| indent > *above);
            if value.is_empty() {
                parent.get_or_insert((indent, format!("{key}.")));
            } else {
                values.insert(format!("{}{key}", parent.as_ref().map_or("", |(_, name)| name)), value);
            }
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::Environment;

    /// This only reads settings; nothing is requested.
    fn read(variables: &str) -> Result<Environment, String> {
        let pairs = variables.split(',').filter_map(|pair| pair.split_once('='));
        let variables: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Environment::read(&variables).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_store_without_whole_credentials_is_refused() {
        for variables in [
            "",
            "AWS_ACCESS_KEY_ID=,AWS_SECRET_ACCESS_KEY=",
            "AWS_ACCESS_KEY_ID=\n,AWS_SECRET_ACCESS_KEY= ",
            "AWS_ROLE_ARN=r",
            "AWS_EC2_METADATA_DISABLED=true",
        ] {
            assert!(read(variables).err().unwrap().contains("AWS_ACCESS_KEY_ID"), "{variables}");
        }
    }

    #[test]
    fn a_bad_value_is_refused_by_the_name_of_its_variable() {
        for (name, value) in [
            ("AWS_ACCESS_KEY_ID", "hidden\nb"),
            ("AWS_SESSION_TOKEN", "hidden\rb"),
            ("AWS_REGION", "\"eu-west-1\""),
            ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
            ("AWS_ENDPOINT_URL_S3", "http://127.0.0.256"),
        ] {
            let error =
                read(&format!("AWS_ACCESS_KEY_ID=a,AWS_SECRET_ACCESS_KEY=b,{name}={value}")).err().unwrap();
            assert!(error.starts_with(name) && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn the_token_of_a_web_identity_goes_to_amazon_only_for_a_store_of_amazon() {
        let service = |variables: &str| {
            let found = read(&format!("AWS_WEB_IDENTITY_TOKEN_FILE=t,AWS_ROLE_ARN=r,{variables}"));
            found.map(|it| it.builder().get_config_value(&super::Key::StsEndpoint))
        };
        for store in [
            "AWS_ENDPOINT_URL=https://s3.example.com:9000",
            "AWS_ENDPOINT_URL_S3=http://127.0.0.1:1,AWS_ENDPOINT_URL=https://s3.amazonaws.com",
            "AWS_ENDPOINT_URL=https://s3.amazonaws.com.example.com",
            "AWS_ENDPOINT_URL=https://s3-1.eu-west-1.elb.amazonaws.com",
        ] {
            assert!(service(store).unwrap_err().starts_with("expected AWS_ENDPOINT_URL_STS"), "{store}");
            let named = service(&format!("{store},AWS_ENDPOINT_URL_STS=http://127.0.0.1:2"));
            assert_eq!(named.unwrap().as_deref(), Some("http://127.0.0.1:2"));
        }
        for harmless in [
            "",
            "AWS_ENDPOINT_URL=https://S3.eu-west-1.amazonaws.com",
            "AWS_ENDPOINT_URL_S3=https://bucket.vpce-1.s3.us-east-1.vpce.amazonaws.com",
            "AWS_ENDPOINT_URL=http://127.0.0.1:1,AWS_ACCESS_KEY_ID=a,AWS_SECRET_ACCESS_KEY=b",
        ] {
            assert_eq!(service(harmless), Ok(None), "{harmless}");
        }
    }

    #[test]
    fn a_profile_counts_unless_the_variables_have_keys() {
        let home = tempfile::tempdir().unwrap();
        let write = |name, text| std::fs::write(home.path().join(".aws").join(name), text).unwrap();
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        write(
            "credentials",
            "\u{feff}[default]\r\naws_access_key_id = a\r\n#aws_access_key_id = old\r\naws_secret_access_key=b=\r\n\
             [work]\n  AWS_ACCESS_KEY_ID = c\n  aws_secret_access_key = d",
        );
        write(
            "config",
            "[default]\nendpoint_url = http://[::1]:1\n[profile work]\nservices = own\nregion = r\n\
             [services own]\ns3 =\n  endpoint_url = http://[::1]:2\nsqs =\n  endpoint_url = http://[::1]:3\n\
             [profile sso]\nsso_session = x",
        );
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_ENDPOINT_URL", "AWS_DEFAULT_REGION"];
        for (variables, expected) in [
            ("", "a b= http://[::1]:1 -"),
            ("AWS_PROFILE=work", "c d http://[::1]:2 r"),
            ("AWS_ENDPOINT_URL=http://[::1]:4", "a b= http://[::1]:4 -"),
            ("AWS_ACCESS_KEY_ID=e\n,AWS_SECRET_ACCESS_KEY= f\r\n", "e f - -"),
            ("AWS_ACCESS_KEY_ID=e", "expected AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
            ("AWS_PROFILE=none", "AWS_PROFILE: there is no profile 'none'"),
            ("AWS_PROFILE=sso", "the profile 'sso' has sso_session"),
        ] {
            let found = read(&format!("HOME={},{variables}", home.path().display()));
            let found = found
                .map_or_else(|error| error, |it| names.map(|name| it.get(name).unwrap_or("-")).join(" "));
            assert!(found.starts_with(expected), "{variables}: {found}");
        }
    }
}
