//! Configures the client for S3 and compatible stores.

use std::sync::Arc;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use ottla_config::S3Config;
use ottla_tier::StoreError;

use crate::Environment;
use crate::connector::{Connector, retry_config};
use crate::credentials::{CredentialsFile, ReloadedCredentials};
use crate::errors::to_store_error;

/// The variables for temporary credentials: web identity, then container, then instance.
const TEMPORARY_CREDENTIALS: [(&str, Key); 8] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

pub(crate) fn open(
    config: &S3Config,
    environment: Environment<'_>,
) -> Result<AmazonS3, StoreError> {
    let first_variable = |names: [&str; 2]| names.into_iter().find_map(environment);
    let mut connection = config.connection.clone();
    connection.ca_file = connection.ca_file.or_else(|| environment("AWS_CA_BUNDLE"));

    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&config.bucket)
        .with_http_connector(Connector::new(&connection, config.request_timeout)?)
        .with_retry(retry_config(config.retry_timeout))
        .with_allow_http(true);
    if let Some(region) =
        config.region.clone().or_else(|| first_variable(["AWS_REGION", "AWS_DEFAULT_REGION"]))
    {
        builder = builder.with_region(region);
    }

    let endpoint = config
        .endpoint
        .clone()
        .or_else(|| first_variable(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
    // Amazon's certificate does not match a host name with a bucket that contains a dot.
    let path_style =
        config.path_style.unwrap_or_else(|| endpoint.is_some() || config.bucket.contains('.'));
    builder = builder.with_virtual_hosted_style_request(!path_style);
    if let Some(endpoint) = endpoint.as_deref().map(|url| url.trim_end_matches('/')) {
        let url = if path_style {
            endpoint.to_owned()
        } else {
            // A virtual-hosted request has the bucket in its host name.
            endpoint.replacen("://", &format!("://{}.", config.bucket), 1)
        };
        builder = builder.with_endpoint(url);
    }

    if config.sends_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    let builder = with_credentials(builder, config, environment).map_err(StoreError::Failed)?;
    builder.build().map_err(|error| to_store_error("", &error))
}

/// Uses the first source that is set: the broker's config, keys in the environment, a web identity, the profile, the
/// container, the instance.
fn with_credentials(
    builder: AmazonS3Builder,
    config: &S3Config,
    environment: Environment<'_>,
) -> Result<AmazonS3Builder, String> {
    if let Some(keys) = &config.keys {
        let token = keys.token.as_ref().map(|token| token.expose());
        return Ok(with_keys(builder, keys.id.expose(), keys.secret.expose(), token));
    }
    if let Some(path) = &config.credentials_file {
        return with_file(builder, CredentialsFile::Properties(path.clone()));
    }

    match ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(environment) {
        [Some(id), Some(secret), token] => {
            return Ok(with_keys(builder, &id, &secret, token.as_deref()));
        }
        [None, None, _] => {}
        _ => {
            return Err(
                "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set together".to_owned()
            );
        }
    }

    let is_set = |name: &str| environment(name).is_some();
    let has_web_identity = is_set("AWS_WEB_IDENTITY_TOKEN_FILE") && is_set("AWS_ROLE_ARN");
    if !has_web_identity && let Some(file) = profile_file(environment) {
        return with_file(builder, file);
    }

    with_temporary_credentials(builder, has_web_identity, environment)
}

/// The profile that the environment selects, or else the default profile if it can be read.
fn profile_file(environment: Environment<'_>) -> Option<CredentialsFile> {
    let path = environment("AWS_SHARED_CREDENTIALS_FILE");
    let name = environment("AWS_PROFILE");
    let is_explicit = path.is_some() || name.is_some();

    let path = match path {
        Some(path) => path,
        None => format!("{}/.aws/credentials", environment("HOME")?),
    };
    let name = name.unwrap_or_else(|| "default".to_owned());
    let file = CredentialsFile::Profile { path, name };

    (is_explicit || file.read().is_ok()).then_some(file)
}

fn with_file(builder: AmazonS3Builder, file: CredentialsFile) -> Result<AmazonS3Builder, String> {
    let credentials = ReloadedCredentials::open(move || file.read())?;
    Ok(builder.with_credentials(Arc::new(credentials)))
}

fn with_keys(
    builder: AmazonS3Builder,
    id: &str,
    secret: &str,
    token: Option<&str>,
) -> AmazonS3Builder {
    let builder = builder.with_access_key_id(id).with_secret_access_key(secret);
    match token {
        Some(token) => builder.with_token(token),
        None => builder,
    }
}

/// Lets the library obtain credentials from a web identity, the container or the instance.
fn with_temporary_credentials(
    mut builder: AmazonS3Builder,
    has_web_identity: bool,
    environment: Environment<'_>,
) -> Result<AmazonS3Builder, String> {
    let is_set = |name: &str| environment(name).is_some();
    let has_container = is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        || (is_set("AWS_CONTAINER_CREDENTIALS_FULL_URI")
            && is_set("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"));
    // The library ignores this variable.
    let is_instance_disabled =
        environment("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    if !has_web_identity && !has_container && is_instance_disabled {
        return Err(
            "found no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned()
        );
    }

    for (name, key) in TEMPORARY_CREDENTIALS {
        if let Some(value) = environment(name) {
            builder = builder.with_config(key, value.trim_end_matches('/'));
        }
    }
    Ok(builder)
}
