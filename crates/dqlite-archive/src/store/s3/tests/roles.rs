//! Credentials from a service for containers or web identities, which is a server on loopback too.

use jiff::{SignedDuration, Timestamp};
use tempfile::NamedTempFile;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Service {
    Container,
    WebIdentity,
}

impl Service {
    const ALL: [Self; 2] = [Self::Container, Self::WebIdentity];

    /// An answer with the key `id`, which lasts for this many seconds.
    fn issue(self, id: &str, seconds: i64) -> String {
        let end = Timestamp::now() + SignedDuration::from_secs(seconds);
        let body = match self {
            Self::Container => format!(
                r#"{{"AccessKeyId": "{id}", "SecretAccessKey": "s", "Token": "t", "Expiration" : "{end}"}}"#
            ),
            Self::WebIdentity => format!(
                "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{id}</AccessKeyId>\
                 <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{end}</Expiration>\
                 </Credentials></AssumeRoleWithWebIdentityResult></Response>"
            ),
        };
        answer(200, &body)
    }
}

/// A bucket that takes every write, and the credential service in front of it.
struct Scene {
    store: S3,
    bucket: Server,
    issuer: Server,
    _token: NamedTempFile,
}

impl Scene {
    fn new(service: Service, answers: &[String]) -> Self {
        let bucket = serve(&[answer(200, "")]);
        let issuer = serve(answers);
        let token = NamedTempFile::new().unwrap();
        std::fs::write(&token, "identity").unwrap();
        let file = token.path().to_str().unwrap();
        let url = &*format!("http://{}/role", issuer.address);
        let endpoint = format!("http://{}", bucket.address);
        let mut variables = vec![("AWS_ENDPOINT_URL", &*endpoint)];
        match service {
            Service::Container => variables.extend([
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file),
            ]),
            Service::WebIdentity => variables.extend([
                ("AWS_ENDPOINT_URL_STS", url),
                ("AWS_WEB_IDENTITY_TOKEN_FILE", file),
                ("AWS_ROLE_ARN", "role"),
            ]),
        }
        let variables: Vec<_> = variables.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        Self { store: S3::open("bucket", &variables, PATIENT).unwrap(), bucket, issuer, _token: token }
    }

    /// Writes an object, and returns the key that has signed the request.
    fn write(&self) -> String {
        assert!(self.store.create("x", b"").unwrap());
        let request = self.bucket.requests().concat();
        request.split_once("Credential=").unwrap().1.split_once('/').unwrap().0.to_owned()
    }

    /// Writes until the service is asked again, and returns the key of that write.
    fn write_with_renewal(&self) -> String {
        self.issuer.requests();
        loop {
            let key = self.write();
            if !self.issuer.requests().is_empty() {
                return key;
            }
        }
    }
}

#[test]
fn a_throttling_credential_service_gets_the_patience_of_the_store() {
    for service in Service::ALL {
        let faults = [answer(429, ""), refusal(400, "Throttling"), refusal(503, "ServiceUnavailable")];
        let scene = Scene::new(service, &[&faults[..], &[service.issue("a", 3600)]].concat());
        assert_eq!(scene.write(), "a", "{service:?}");
    }
}

#[test]
fn a_refusal_of_the_credential_service_is_not_repeated() {
    for service in Service::ALL {
        let scene = Scene::new(service, &[refusal(403, "AccessDenied")]);
        assert_fails(scene.store.create("x", b""), "403");
        assert_eq!(scene.issuer.requests().len(), 1, "{service:?}");
    }
}

#[test]
fn credentials_stay_in_use_after_a_failed_renewal_only_while_they_are_valid() {
    for service in Service::ALL {
        for (seconds, expected) in [(290, "old"), (20, "new")] {
            let answers = [service.issue("old", seconds), answer(429, ""), service.issue("new", 3600)];
            let scene = Scene::new(service, &answers);
            assert_eq!(scene.write(), "old");
            assert_eq!(scene.write_with_renewal(), expected, "{service:?}");
        }
    }
}
