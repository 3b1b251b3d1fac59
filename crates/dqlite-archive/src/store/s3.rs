//! A store in S3, or in a service with its interface and conditional writes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName};
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ClientOptions, Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tokio::runtime::Runtime;

use super::Store;
use super::http::Client;

/// The variable that, set to `false`, allows the credentials of the cloud's metadata service.
const METADATA: &str = "AWS_EC2_METADATA_DISABLED";

pub struct S3 {
    client: AmazonS3,
    /// What `client` was built from, with its credentials.
    builder: AmazonS3Builder,
    bucket: String,
    prefix: Path,
    /// Only for the pauses between retries: requests block the calling thread.
    runtime: Runtime,
}

impl S3 {
    /// The store at `BUCKET/PREFIX`, as the `AWS_*` variables describe it. This makes no request.
    pub fn open(place: &str, variables: &[(String, String)]) -> anyhow::Result<Self> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let is_name = |letter: char| letter.is_ascii_alphanumeric() || ".-_".contains(letter);
        ensure!(
            !bucket.is_empty() && bucket.chars().all(is_name),
            "s3://BUCKET/PREFIX expected, found s3://{place}"
        );
        let value =
            |name: &str| variables.iter().find(|it| it.0 == name && !it.1.is_empty()).map(|it| it.1.as_str());
        let retry =
            RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(60), ..RetryConfig::default() };
        let mut builder = AmazonS3Builder::new();
        for (name, value) in
            variables.iter().filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
        {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
        }
        ensure!(
            names_credentials(&builder) || value(METADATA).is_some_and(|it| it.eq_ignore_ascii_case("false")),
            "s3://{place}: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY expected, or {METADATA}=false to use the \
             machine's role"
        );
        let endpoint = [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
        if let Some(endpoint) = &endpoint {
            let is_url = endpoint
                .parse::<http::Uri>()
                .is_ok_and(|it| matches!(it.scheme_str(), Some("http" | "https")));
            ensure!(is_url, "AWS_ENDPOINT_URL: http://HOST or https://HOST expected, found {endpoint}");
        }
        let http = Client::new(value("AWS_CA_BUNDLE").or(value("SSL_CERT_FILE")))?;
        let builder = builder.with_bucket_name(bucket).with_retry(retry).with_http_connector(http);
        let client = builder.clone().build()?;
        let builder = builder.with_credentials(Arc::clone(client.credentials()));
        let prefix = Path::parse(prefix).with_context(|| format!("s3://{place}"))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        Ok(Self { client, builder, bucket: bucket.to_owned(), prefix, runtime })
    }

    /// A client that sends the checksum of these bytes. Without it SeaweedFS keeps an empty object if the connection
    /// breaks before the body, and buckets with Object Lock refuse the write. Only a client's own headers are signed.
    fn client_for(&self, bytes: &[u8]) -> anyhow::Result<AmazonS3> {
        let checksum = BASE64_STANDARD.encode(Md5::digest(bytes)).parse()?;
        let headers = HeaderMap::from_iter([(HeaderName::from_static("content-md5"), checksum)]);
        Ok(self
            .builder
            .clone()
            .with_client_options(ClientOptions::new().with_default_headers(headers))
            .build()?)
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    /// The text of these errors has their causes already.
    fn failure(&self, action: &str, name: &str, error: &Error) -> anyhow::Error {
        anyhow!("cannot {action} {}: {error}", self.describe(name))
    }
}

impl Store for S3 {
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        let (client, path) = (self.client_for(bytes)?, self.path(name));
        match self.runtime.block_on(client.put_opts(&path, bytes.to_vec().into(), PutMode::Create.into())) {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.failure("write", name, &error)),
        }
    }

    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>> {
        let (path, options) = (self.path(name), GetOptions::new().with_range(Some(0..limit as u64)));
        match self.runtime.block_on(async { self.client.get_opts(&path, options).await?.bytes().await }) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(Error::NotFound { .. }) => Ok(None),
            // An empty object has no range.
            Err(_) if self.runtime.block_on(self.client.head(&path)).is_ok_and(|it| it.size == 0) => {
                Ok(Some(Vec::new()))
            }
            Err(error) => Err(self.failure("read", name, &error)),
        }
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let found = self.runtime.block_on(self.client.list_with_delimiter(Some(&self.path(folder))));
        let found = found.map_err(|error| self.failure("list", folder, &error))?;
        let paths = found.common_prefixes.iter().chain(found.objects.iter().map(|object| &object.location));
        Ok(paths.filter_map(Path::filename).map(str::to_owned).collect())
    }

    fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let outcomes: Vec<_> =
            self.runtime.block_on(self.client.delete_stream(stream::iter(paths).boxed()).collect());
        let failure =
            outcomes.into_iter().filter_map(Result::err).find(|it| !matches!(it, Error::NotFound { .. }));
        failure.map_or(Ok(()), |error| Err(self.failure("delete in", "", &error)))
    }

    fn describe(&self, name: &str) -> String {
        format!("s3://{}/{}", self.bucket, self.path(name))
    }
}

/// Whether the variables say where the credentials are. Without any, object_store asks the cloud's metadata address.
fn names_credentials(builder: &AmazonS3Builder) -> bool {
    let sources: [&[Key]; 4] = [
        &[Key::AccessKeyId, Key::SecretAccessKey],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsRelativeUri],
        &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    ];
    sources.iter().any(|keys| keys.iter().all(|key| builder.get_config_value(key).is_some()))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::{S3, Store};

    /// Opening makes no request.
    fn open(place: &str, variables: &str) -> Result<String, String> {
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        let variables: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        S3::open(place, &variables).map(|store| store.describe("a/b")).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_store_without_whole_credentials_is_refused() {
        for variables in [
            "",
            "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=",
            "AWS_ROLE_ARN=r",
            "AWS_EC2_METADATA_DISABLED=true",
        ] {
            assert!(open("bucket", variables).unwrap_err().contains("AWS_ACCESS_KEY_ID"), "{variables}");
        }
    }

    #[test]
    fn a_write_is_conditional_and_has_a_signed_checksum() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut connection, mut request) = (listener.accept().unwrap().0, Vec::new());
            while !request.ends_with(b"\r\n\r\nabc") {
                assert_eq!((&connection).take(1).read_to_end(&mut request).unwrap(), 1);
            }
            connection.write_all(b"HTTP/1.1 200 OK\r\nETag: x\r\nContent-Length: 0\r\n\r\n").unwrap();
            String::from_utf8(request).unwrap()
        });
        let variables =
            [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_ENDPOINT_URL", &endpoint)];
        let store =
            S3::open("bucket", &variables.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap();
        assert!(store.create("x", b"abc").unwrap());
        let request = server.join().unwrap();
        for part in ["content-md5: kAFQmDzST7DWlj99KOF/cg==", "content-md5;", "if-none-match: *"] {
            assert!(request.contains(part), "{request}");
        }
    }

    #[test]
    fn a_location_and_an_endpoint_are_checked() {
        let keys = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_ENDPOINT_URL=";
        let known = format!("{keys}http://127.0.0.1:1");
        assert_eq!(open("bucket", &known).unwrap(), "s3://bucket/a/b");
        assert_eq!(open("bucket/x/y/", &known).unwrap(), "s3://bucket/x/y/a/b");
        for place in ["", "/x", "a b/x", "bucket/../x"] {
            assert!(open(place, &known).is_err(), "{place}");
        }
        assert!(open("bucket", &format!("{keys}127.0.0.1:1")).unwrap_err().contains("AWS_ENDPOINT_URL"));
    }
}
