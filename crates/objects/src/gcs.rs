//! Configures the client for Google Cloud Storage.

use std::sync::Arc;

use object_store::gcp::{GcpCredential, GoogleCloudStorage, GoogleCloudStorageBuilder};
use ottla_config::{GcsConfig, GcsCredentials};
use ottla_tier::StoreError;

use crate::Environment;
use crate::connector::{Connector, retry_config};
use crate::credentials::ReloadedCredentials;

pub(crate) fn open(
    config: &GcsConfig,
    environment: Environment<'_>,
) -> Result<GoogleCloudStorage, StoreError> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&config.bucket)
        .with_http_connector(Connector::new(&config.connection, None)?)
        .with_retry(retry_config(None))
        // Deletions cost nothing, and only Google's own servers have the batch API.
        .with_disable_bulk_delete(true);
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_base_url(endpoint.trim_end_matches('/'));
    }
    let builder =
        with_credentials(builder, &config.credentials, environment).map_err(StoreError::Failed)?;
    // The library's message may quote the credentials.
    let text = "the GCS credentials must be a service account key, user credentials in a file, or an object with an access_token";
    builder.build().map_err(|_| StoreError::Failed(text.to_owned()))
}

fn with_credentials(
    builder: GoogleCloudStorageBuilder,
    credentials: &GcsCredentials,
    environment: Environment<'_>,
) -> Result<GoogleCloudStorageBuilder, String> {
    match credentials {
        GcsCredentials::Anonymous => Ok(builder.with_bearer_token("").with_skip_signature(true)),
        GcsCredentials::Json(json) => match access_token(json.expose()) {
            Some(token) => Ok(builder.with_bearer_token(token)),
            None => Ok(builder.with_service_account_key(json.expose())),
        },
        GcsCredentials::File(path) => with_credentials_file(builder, path.clone()),
        _ => match environment("GOOGLE_APPLICATION_CREDENTIALS") {
            Some(path) => with_credentials_file(builder, path),
            // The library then tries gcloud's file, and the instance.
            None => Ok(builder),
        },
    }
}

/// The file holds a service account key, user credentials, or an access token.
fn with_credentials_file(
    builder: GoogleCloudStorageBuilder,
    path: String,
) -> Result<GoogleCloudStorageBuilder, String> {
    let json = read(&path)?;
    if access_token(&json).is_none() {
        let is_service_account = json.contains("\"private_key\"");
        return Ok(if is_service_account {
            builder.with_service_account_key(json)
        } else {
            builder.with_application_credentials(path)
        });
    }

    // An access token is short-lived, so the file is read again to pick up its replacement.
    let reloaded = ReloadedCredentials::open(move || {
        access_token(&read(&path)?)
            .map(|bearer| GcpCredential { bearer })
            .ok_or_else(|| format!("{path} has no access_token"))
    });
    Ok(builder.with_credentials(Arc::new(reloaded?)))
}

fn read(path: &str) -> Result<String, String> {
    let text =
        std::fs::read_to_string(path).map_err(|error| format!("failed to read {path}: {error}"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// The plugin's own format for short-lived credentials. Google's formats all have a `type`.
fn access_token(json: &str) -> Option<String> {
    let value: serde_json::Value = serde_json::from_str(json).ok()?;
    if value.get("type").is_some() {
        return None;
    }

    Some(value.get("access_token")?.as_str()?.to_owned())
}
