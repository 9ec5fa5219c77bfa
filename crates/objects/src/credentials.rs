//! Credentials in a file, which is read again while the broker runs so that they can be rotated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use ottla_config::properties;
use parking_lot::Mutex;

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(crate) enum CredentialsFile {
    /// The plugin's `aws.credentials.file`: a properties file with this path.
    Properties(String),
    /// A profile in the AWS tools' shared credentials file.
    Profile { path: String, name: String },
}

impl CredentialsFile {
    /// The error never contains the file's contents.
    pub(crate) fn read(&self) -> Result<AwsCredential, String> {
        let (Self::Properties(path) | Self::Profile { path, .. }) = self;
        let bytes =
            std::fs::read(path).map_err(|error| format!("failed to read {path}: {error}"))?;
        let entries = properties::read(&bytes).map_err(|_| format!("{path} has a syntax error"))?;

        let mut is_selected = matches!(self, Self::Properties(_));
        let mut values = BTreeMap::new();
        for entry in entries {
            match (self, entry.key.strip_prefix('[')) {
                (Self::Profile { name, .. }, Some(section)) => {
                    is_selected = section.strip_suffix(']') == Some(name)
                }
                _ if is_selected => {
                    let key = entry.key.trim_start_matches("rsm.config.storage.").replace('_', ".");
                    values.insert(key.to_ascii_lowercase(), entry.value.trim().to_owned());
                }
                _ => {}
            }
        }

        let mut take = |key| values.remove(key).filter(|value| !value.is_empty());
        let (key_id, secret_key) =
            take("aws.access.key.id").zip(take("aws.secret.access.key")).ok_or_else(|| {
                format!("{path} has no access key id and secret access key{}", self.location())
            })?;
        Ok(AwsCredential { key_id, secret_key, token: take("aws.session.token") })
    }

    fn location(&self) -> String {
        match self {
            Self::Properties(_) => String::new(),
            Self::Profile { name, .. } => format!(" in profile {name}"),
        }
    }
}

/// Reads the credentials. The error must not contain them.
type Read<T> = dyn Fn() -> Result<T, String> + Send + Sync;

pub(crate) struct ReloadedCredentials<T> {
    read: Arc<Read<T>>,
    current: Mutex<(Arc<T>, Instant)>,
}

impl<T> std::fmt::Debug for ReloadedCredentials<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReloadedCredentials").finish_non_exhaustive()
    }
}

impl<T> ReloadedCredentials<T> {
    pub(crate) fn open(
        read: impl Fn() -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        Ok(Self { current: Mutex::new((Arc::new(read()?), Instant::now())), read: Arc::new(read) })
    }
}

#[async_trait::async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for ReloadedCredentials<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let (current, loaded) = self.current.lock().clone();
        if loaded.elapsed() < RELOAD_INTERVAL {
            return Ok(current);
        }
        let read = self.read.clone();
        let read = tokio::task::spawn_blocking(move || read()).await?;
        let current = Arc::new(read.map_err(|text| object_store::Error::Generic {
            store: "credentials",
            source: text.into(),
        })?);
        *self.current.lock() = (current.clone(), Instant::now());
        Ok(current)
    }
}
