//! The keys that sign requests. They are renewed before they expire, and after the server has rejected them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, Error as S3Error};
use parking_lot::Mutex;

use super::error::explain_service_error;
use crate::error::{Error, Result};
use crate::location::aws_settings::{AccessKeys, AwsProfile};
use crate::location::credential_choice::{Credentials, KeyOrigin, KeySourceFailed};
use crate::location::key_program::KeyProgram;
use crate::profile::SecretText;
use crate::text_file::read_text;
use crate::units::escape_word;

/// Keys are renewed this long before they expire, or after half of their remaining time if that is later.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// The time for which a failure is reported again, so that concurrent requests do not each ask the source.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// The time for which the keys of a program are kept for other locations, so that one command prompts only once.
const SHARING_TIME: Duration = Duration::from_secs(60);
/// The number of recent keys that are hidden in messages. A response may be to a request from before a renewal.
const HIDDEN_KEYS: usize = 4;

pub(super) struct KeyProvider {
    pub(super) origin: KeyOrigin,
    source: KeySource,
    cache: tokio::sync::Mutex<KeyCache>,
    /// The newest come first.
    recent: Mutex<Vec<AccessKeys>>,
}

enum KeySource {
    Stored(AccessKeys, Option<AwsProfile>),
    Program(KeyProgram),
    Service { builder: Box<AmazonS3Builder>, token_file: Option<PathBuf> },
}

#[derive(Default)]
struct KeyCache {
    issued: Option<IssuedKeys>,
    failure: Option<(Instant, KeySourceFailed)>,
    /// The library's client of a service. It has a cache of its own, which cannot be cleared.
    service: Option<AwsCredentialProvider>,
}

struct IssuedKeys {
    keys: AccessKeys,
    /// The time at which they were new, or were confirmed after a rejection.
    since: Instant,
    expiry: Option<Instant>,
    renewal: Option<Instant>,
}

fn plan_renewal(now: Instant, expiry: Instant) -> Instant {
    expiry - RENEWAL_MARGIN.min(expiry.saturating_duration_since(now) / 2)
}

impl KeyProvider {
    /// `builder` has the connection through which a service is asked.
    pub(super) fn open(origin: KeyOrigin, credentials: Credentials, mut builder: AmazonS3Builder) -> Result<Arc<Self>> {
        match credentials {
            Credentials::Keys(keys, profile) => Ok(Self::create(origin, KeySource::Stored(keys, profile))),
            Credentials::Program(program) => Ok(Self::share(origin, program)),
            Credentials::Service(settings, token_file) => {
                for (name, value) in settings {
                    builder = builder.with_config(name.parse().map_err(Error::internal)?, value);
                }
                Ok(Self::create(origin, KeySource::Service { builder: Box::new(builder), token_file }))
            }
        }
    }

    fn create(origin: KeyOrigin, source: KeySource) -> Arc<Self> {
        Arc::new(KeyProvider { origin, source, cache: tokio::sync::Mutex::default(), recent: Mutex::default() })
    }

    fn share(origin: KeyOrigin, program: KeyProgram) -> Arc<Self> {
        static SHARED: Mutex<Vec<(Arc<KeyProvider>, Instant)>> = Mutex::new(Vec::new());
        let mut shared = SHARED.lock();
        shared.retain(|(provider, created)| {
            let has_failed = provider.cache.try_lock().is_ok_and(|cache| cache.failure.is_some());
            Arc::strong_count(provider) > 1 || (created.elapsed() < SHARING_TIME && !has_failed)
        });

        for (provider, _) in shared.iter() {
            if provider.origin == origin && matches!(&provider.source, KeySource::Program(known) if *known == program) {
                return Arc::clone(provider);
            }
        }
        let provider = Self::create(origin, KeySource::Program(program));
        shared.push((Arc::clone(&provider), Instant::now()));
        provider
    }

    /// Returns the strings that must not appear in any message, even if a server echoes them.
    pub(super) fn list_secrets(&self) -> Vec<SecretText> {
        let recent = self.recent.lock().clone();
        recent.into_iter().flat_map(|keys| [keys.token, Some(keys.secret), Some(keys.id)]).flatten().collect()
    }

    async fn read_current(&self) -> Result<AccessKeys, KeySourceFailed> {
        let mut cache = self.cache.lock().await;
        if let Some(issued) = &cache.issued
            && issued.renewal.is_none_or(|renewal| Instant::now() < renewal)
        {
            return Ok(issued.keys.clone());
        }

        let renewed = self.renew(&mut cache).await;
        let now = Instant::now();
        if let Err(error) = &renewed
            && let Some(issued) = &mut cache.issued
            && let Some(expiry) = issued.expiry.filter(|expiry| now < *expiry)
        {
            tracing::debug!(%error, "the previous keys stay in use");
            issued.renewal = Some(plan_renewal(now, expiry));
            return Ok(issued.keys.clone());
        }
        renewed
    }

    /// Returns other keys than those of a rejected request, if the source has any. It is not asked about keys that are
    /// younger than `min_age`.
    pub(super) async fn replace_rejected(
        &self,
        sent: Instant,
        min_age: Duration,
    ) -> Result<Option<AwsCredential>, KeySourceFailed> {
        let mut cache = self.cache.lock().await;
        let Some(issued) = &cache.issued else { return Ok(None) };
        if issued.since > sent {
            return Ok(Some(to_credential(&issued.keys)));
        }
        if issued.since.elapsed() < min_age {
            return Ok(None);
        }

        let rejected = issued.keys.clone();
        cache.service = None;
        let renewed = self.renew(&mut cache).await?;
        if renewed == rejected { Ok(None) } else { Ok(Some(to_credential(&renewed))) }
    }

    async fn renew(&self, cache: &mut KeyCache) -> Result<AccessKeys, KeySourceFailed> {
        if let Some((time, failure)) = &cache.failure
            && time.elapsed() < FAILURE_PAUSE
        {
            return Err(failure.clone());
        }

        // Files are read, and the library's cache is consulted, for each request.
        let is_asked_anew = cache.service.is_none() && !matches!(self.source, KeySource::Stored(..));
        let fetched = self.fetch(&mut cache.service).await;
        let now = Instant::now();
        cache.failure = fetched.as_ref().err().map(|failure| (now, failure.clone()));
        let (keys, lifetime) = fetched?;

        let since = match &cache.issued {
            Some(issued) if issued.keys == keys && !is_asked_anew => issued.since,
            _ => now,
        };
        let expiry = lifetime.and_then(|lifetime| now.checked_add(lifetime));
        let renewal = expiry.map(|expiry| plan_renewal(now, expiry));
        cache.issued = Some(IssuedKeys { keys: keys.clone(), since, expiry, renewal });

        let mut recent = self.recent.lock();
        if !recent.contains(&keys) {
            recent.insert(0, keys.clone());
            recent.truncate(HIDDEN_KEYS);
        }
        Ok(keys)
    }

    /// Returns keys, and the time for which they can be kept, if that is limited.
    async fn fetch(
        &self,
        service: &mut Option<AwsCredentialProvider>,
    ) -> Result<(AccessKeys, Option<Duration>), KeySourceFailed> {
        let keys = match &self.source {
            KeySource::Program(program) => {
                return program.fetch_keys(self.list_secrets()).await.map_err(|problem| self.origin.fail(problem));
            }
            KeySource::Stored(first, profile) => {
                let renewed = profile.as_ref().and_then(|profile| profile.read_keys().ok()?);
                renewed.unwrap_or_else(|| first.clone())
            }
            KeySource::Service { builder, token_file } => {
                let issued =
                    ask_service(builder, service).await.map_err(|error| self.explain(&error, token_file.as_ref()))?;
                let parts = [Some(issued.key_id.clone()), Some(issued.secret_key.clone()), issued.token.clone()];
                AccessKeys::from_parts(parts)
                    .ok()
                    .flatten()
                    .ok_or_else(|| self.origin.fail("the response has invalid keys"))?
            }
        };
        Ok((keys, Some(Duration::ZERO)))
    }

    fn explain(&self, error: &S3Error, token_file: Option<&PathBuf>) -> KeySourceFailed {
        let mut secrets = self.list_secrets();
        if let Some(path) = token_file {
            match read_text(path) {
                Ok(token) => secrets.push(SecretText::new(token.trim().to_owned())),
                Err(cause) => {
                    return self.origin.fail(format!("cannot read {}: {cause}", escape_word(&path.to_string_lossy())));
                }
            }
        }
        explain_service_error(&self.origin, error, &secrets)
    }
}

async fn ask_service(
    builder: &AmazonS3Builder,
    client: &mut Option<AwsCredentialProvider>,
) -> Result<Arc<AwsCredential>, S3Error> {
    let current = match client.take() {
        Some(known) => known,
        None => Arc::clone(builder.clone().build()?.credentials()),
    };
    client.insert(current).get_credential().await
}

fn to_credential(keys: &AccessKeys) -> AwsCredential {
    let expose = |text: &SecretText| text.expose_secret().to_owned();
    AwsCredential { key_id: expose(&keys.id), secret_key: expose(&keys.secret), token: keys.token.as_ref().map(expose) }
}

impl std::fmt::Debug for KeyProvider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.origin)
    }
}

#[async_trait::async_trait]
impl CredentialProvider for KeyProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>, S3Error> {
        let keys =
            self.read_current().await.map_err(|error| S3Error::Generic { store: "S3", source: Box::new(error) })?;
        Ok(Arc::new(to_credential(&keys)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_renewed_five_minutes_early_or_after_half_of_a_short_life() {
        let now = Instant::now();
        let plan = |lifetime| (plan_renewal(now, now + Duration::from_secs(lifetime)) - now).as_secs();
        assert_eq!([3600, 600, 60, 0].map(plan), [3300, 300, 30, 0]);
    }
}
