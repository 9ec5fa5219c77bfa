//! The schema registry of a session: the configured one, or else the cluster's own.
//!
//! The cluster's registry authorizes each user, so every session has its own client and its own cache for it.

use std::sync::Arc;
use std::time::Duration;

use ottla_admin::Failure;
use ottla_config::SchemaRegistryConfig;
use ottla_transcoder::{
    RegistryClient, RegistryError, RegistryOptions, SchemaRegistry, discover_registry,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::routes::Console;
use crate::session::Caller;

const SHARED_CACHE_BYTES_MAX: usize = 32 << 20;
const SESSION_CACHE_BYTES_MAX: usize = 4 << 20;
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time a session looks for the registry again, and drops the schemas that its user may have lost access to.
const LIFETIME: Duration = Duration::from_secs(60);

/// The result of the latest search for the cluster's registry, and its time.
#[derive(Default)]
pub(crate) struct SessionRegistry(Mutex<Option<(Found, Instant)>>);

type Found = Result<Arc<SchemaRegistry>, Failure>;

/// Creates the client for a configured registry, which all users share. It connects when it is needed.
///
/// # Errors
/// Fails if the URL or the CA file is invalid.
pub fn open_registry(config: &SchemaRegistryConfig) -> Result<Arc<SchemaRegistry>, Failure> {
    let mut options = RegistryOptions::new(&config.url);
    options.user_info.clone_from(&config.user_info);
    options.ca_file = config.ca_file.as_ref().map(Into::into);

    Ok(open(options, SHARED_CACHE_BYTES_MAX)?)
}

/// The registry that this session uses.
pub(crate) async fn for_session(console: &Console, session: &Caller<'_>) -> Found {
    if let Some(configured) = &console.settings.schema_registry {
        return Ok(Arc::clone(configured));
    }

    let mut latest = session.registry.0.lock().await;
    if let Some((found, at)) = &*latest
        && at.elapsed() < LIFETIME
    {
        return found.clone();
    }

    let discovered = Box::pin(discover_registry(&session.admin())).await;
    let found = discovered.and_then(|options| open(options, SESSION_CACHE_BYTES_MAX));
    let found = found.map_err(|error| {
        Failure::from(error).with_hint(
            "A broker serves a registry if ottla.schema.registry.listener is set. For another registry, set \
             ottla.console.schema.registry.url or --schema-registry.",
        )
    });

    *latest = Some((found.clone(), Instant::now()));
    found
}

fn open(
    mut options: RegistryOptions,
    cached_bytes_max: usize,
) -> Result<Arc<SchemaRegistry>, RegistryError> {
    options.timeout = REQUEST_TIMEOUT;
    options.response_bytes_max = RESPONSE_BYTES_MAX;

    Ok(Arc::new(SchemaRegistry::new(RegistryClient::new(&options)?, cached_bytes_max)))
}

impl SessionRegistry {
    /// Frees the cache and the connection if they are too old to be used again.
    pub(crate) fn expire(&self) {
        if let Ok(mut latest) = self.0.try_lock() {
            latest.take_if(|(_, at)| at.elapsed() >= LIFETIME);
        }
    }
}
