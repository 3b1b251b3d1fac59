//! A store in S3, or in a service with its interface and conditional writes.
//!
//! object_store signs requests and parses answers. `settings` reads the environment, `client` makes one HTTP request
//! with `proxy`, `tls` and `early_refusal`, `failure` says what went wrong, and `retry` whether to ask again.
//! `credentials` keeps those of a role.

mod client;
mod credentials;
mod early_refusal;
mod failure;
mod proxy;
mod retry;
mod settings;
#[cfg(test)]
mod tests;
mod tls;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName};
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, ListResult, ObjectStore, PutMode, PutPayload, RetryConfig};
use tokio::runtime::Runtime;

use self::client::{Client, Truncated};
use self::credentials::{Credentials, Expiry};
use self::failure::{Failure, Kind};
use self::retry::{Downloads, Retries};
use self::settings::Environment;
use super::{Patience, Store, Unconditional};

/// Limit for the pages of one listing. A store may fill each with 1,000 names.
const PAGES_MAX: usize = 10_000;

/// A body up to this size leaves in the first packets of its request, so a refusal cannot interrupt it.
const SMALL_BODY_BYTES: usize = 8 << 10;

pub struct S3 {
    client: AmazonS3,
    /// What `client` was built from, with its credentials.
    builder: AmazonS3Builder,
    bucket: String,
    prefix: Path,
    retries: Retries,
    /// An invalid setting that fails every request. [`Self::open`] does not return it, since that would keep a node
    /// from serving.
    bad_setting: Option<Failure>,
    /// Only for object_store's timers: requests block the calling thread.
    runtime: Runtime,
}

impl S3 {
    /// The store at `BUCKET/PREFIX`, as the environment variables describe it. This makes no request.
    pub fn open(place: &str, variables: &[(String, String)], patience: Patience) -> anyhow::Result<Self> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let is_name = |letter: char| letter.is_ascii_alphanumeric() || ".-_".contains(letter);
        ensure!(!bucket.contains('@'), "expected s3://BUCKET/PREFIX: keys belong in the AWS_* variables");
        ensure!(
            !bucket.is_empty() && bucket.chars().all(is_name),
            "expected s3://BUCKET/PREFIX, found s3://{place}{}",
            if bucket.contains(':') { ": the server belongs in AWS_ENDPOINT_URL" } else { "" }
        );
        let environment = Environment::read(variables).with_context(|| format!("s3://{place}"))?;
        let downloads = Downloads::default();
        let http = Client::new(&environment, patience, downloads.clone())?;
        // `retries` repeats a request as a whole, with the request for credentials that it may need.
        let no_retries = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let builder = environment.builder().with_bucket_name(bucket).with_retry(no_retries);
        let expiry = Expiry::default();
        let issuer = builder.clone().with_http_connector(http.for_credentials(expiry.clone())).build()?;
        let credentials = Credentials::new(Arc::clone(issuer.credentials()), expiry);
        let builder = builder.with_credentials(Arc::new(credentials)).with_http_connector(http);
        Ok(Self {
            client: builder.clone().build()?,
            builder,
            bucket: bucket.to_owned(),
            prefix: Path::parse(prefix).with_context(|| format!("s3://{place}"))?,
            retries: Retries::new(patience, downloads),
            bad_setting: environment.unsendable().map(|text| Failure::new(Kind::Refused, text)),
            runtime: tokio::runtime::Builder::new_current_thread().enable_time().build()?,
        })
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

    /// Runs a request with retries, which are safe for every request of an archive. Each attempt gets a new
    /// signature.
    fn request<T>(&self, attempt: impl AsyncFn() -> object_store::Result<T>) -> Result<T, Failure> {
        self.retries.run(|| self.once(attempt()))
    }

    fn once<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> Result<T, Failure> {
        if let Some(failure) = &self.bad_setting {
            return Err(failure.clone());
        }
        self.runtime.block_on(request).map_err(|error| Failure::of(&error))
    }

    /// An object or a range of it. `None` only if the store itself says that it has no such object.
    fn get(&self, path: &Path, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>, Failure> {
        let options = GetOptions::new().with_range(range);
        self.retries.run(|| {
            match self.once(async { self.client.get_opts(path, options.clone()).await?.bytes().await }) {
                Err(failure) if failure.kind() == Kind::Missing => Ok(None),
                Err(failure) if failure.kind() == Kind::NotFound && self.is_unlisted(path)? => Ok(None),
                found => found.map(|bytes| Some(bytes.into())),
            }
        })
    }

    /// Whether a listing proves that the object is missing, for stores and gateways that send 404 without a code.
    fn is_unlisted(&self, path: &Path) -> Result<bool, Failure> {
        let options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
        let page = self.once(self.client.list_paginated(Some(path.as_ref()), options))?.result;
        // The object would be the first of the listing.
        let has_begun = last_key(&page).is_some() || page.extensions.get::<Truncated>().is_none();
        Ok(has_begun && page.objects.iter().all(|object| object.location != *path))
    }

    /// Whether an object exists after its upload has failed. A proxy can turn the store's early refusal into a broken
    /// connection or a 502, and would do so on each retry. This request is small, so its response arrives.
    fn exists_after(&self, failed: &Failure, path: &Path) -> anyhow::Result<bool> {
        match self.once(self.client.get_opts(path, GetOptions::new().with_range(Some(0..1_u64)))) {
            Ok(_) => Ok(true),
            Err(refusal) if refusal.kind() == Kind::Refused => bail!("{failed}; for a read, {refusal}"),
            Err(_) => Ok(false),
        }
    }

    /// Reads the first bytes of an object. Objects never change, so an interrupted download resumes where it
    /// stopped.
    fn download(&self, path: &Path, limit: usize) -> Result<Option<Vec<u8>>, Failure> {
        let mut start = Vec::new();
        while start.len() < limit.max(1) {
            match self.get(path, Some(start.len() as u64..limit as u64)) {
                Err(failure) if failure.kind() == Kind::Partial => start.extend(failure.received()),
                // An empty object has no range, and a server may ignore ranges.
                Err(failure) if failure.kind() == Kind::Unexpected => return self.get(path, None),
                Ok(Some(rest)) if !start.is_empty() => return Ok(Some([start, rest].concat())),
                whole => return whole,
            }
        }
        Ok(Some(start))
    }

    /// Reads all pages of a listing, or fails. With a partial listing, an old record could be mistaken for the
    /// newest.
    fn list_pages(&self, folder: &Path) -> anyhow::Result<BTreeSet<String>> {
        let prefix = (!folder.as_ref().is_empty()).then(|| format!("{folder}/"));
        let mut next = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
        let mut names = BTreeSet::new();
        for _ in 0..PAGES_MAX {
            let page =
                self.request(async || self.client.list_paginated(prefix.as_deref(), next.clone()).await)?;
            let found = page.result;
            let token = page.page_token.filter(|token| !token.is_empty());
            let paths = found.common_prefixes.iter().chain(found.objects.iter().map(|it| &it.location));
            // Web consoles create an empty object to represent a folder.
            names.extend(paths.filter(|path| *path != folder).filter_map(Path::filename).map(str::to_owned));
            if token.is_some() {
                ensure!(token != next.page_token, "the store repeats a page of the listing");
            } else if found.extensions.get::<Truncated>().is_some() {
                let offset = last_key(&found);
                ensure!(offset > next.offset, "the store cuts listings short: it must support ListObjectsV2");
                next.offset = offset;
            } else {
                return Ok(names);
            }
            next.page_token = token;
        }
        bail!("expected at most {PAGES_MAX} pages, found more")
    }
}

impl Store for S3 {
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        let client = self.client_for(bytes)?;
        let path = self.path(name);
        let body = PutPayload::from(bytes.to_vec());
        let put = self.request(async || client.put_opts(&path, body.clone(), PutMode::Create.into()).await);
        let Err(failure) = put else { return Ok(true) };
        let context = || format!("cannot write {}", self.describe(name));
        match failure.kind() {
            Kind::Exists => Ok(false),
            Kind::Unreachable | Kind::Busy
                if bytes.len() > SMALL_BODY_BYTES
                    && self.exists_after(&failure, &path).with_context(context)? =>
            {
                Ok(false)
            }
            // Some stores answer with a conflict for as long as the object exists.
            Kind::Conflict if self.read(name, 1)?.is_some() => Ok(false),
            Kind::Unsupported => Err(failure).context(Unconditional(self.describe(""))),
            _ => Err(failure).with_context(context),
        }
    }

    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>> {
        let found = self.download(&self.path(name), limit);
        let mut found = found.with_context(|| format!("cannot read {}", self.describe(name)))?;
        if let Some(bytes) = &mut found {
            bytes.truncate(limit);
        }
        Ok(found)
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let names = self.list_pages(&self.path(folder)).map(Vec::from_iter);
        names.with_context(|| format!("cannot list {}", self.describe(folder)))
    }

    fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        let deleted = self.request(async || {
            let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
            let outcomes: Vec<_> = self.client.delete_stream(stream::iter(paths).boxed()).collect().await;
            let mut errors = outcomes.into_iter().filter_map(Result::err);
            errors.find(|error| Failure::of(error).kind() != Kind::Missing).map_or(Ok(()), Err)
        });
        deleted.with_context(|| format!("cannot delete in {}", self.describe("")))
    }

    fn describe(&self, name: &str) -> String {
        format!("s3://{}/{}", self.bucket, self.path(name))
    }
}

/// The key after which the next page begins.
fn last_key(page: &ListResult) -> Option<String> {
    let folders = page.common_prefixes.iter().map(|folder| format!("{folder}/{}", char::MAX));
    folders.chain(page.objects.iter().map(|object| object.location.to_string())).max()
}
