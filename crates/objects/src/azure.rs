//! Configures the client for Azure Blob Storage.

use object_store::azure::{AzureConfigKey as Key, MicrosoftAzure, MicrosoftAzureBuilder};
use ottla_config::AzureConfig;
use ottla_tier::StoreError;

use crate::Environment;
use crate::connector::{Connector, retry_config};

/// The variables of a service principal, a workload identity and a managed identity.
const IDENTITY: [(&str, Key); 6] = [
    ("AZURE_TENANT_ID", Key::AuthorityId),
    ("AZURE_CLIENT_ID", Key::ClientId),
    ("AZURE_CLIENT_SECRET", Key::ClientSecret),
    ("AZURE_FEDERATED_TOKEN_FILE", Key::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", Key::AuthorityHost),
    ("IDENTITY_ENDPOINT", Key::MsiEndpoint),
];

pub(crate) fn open(
    config: &AzureConfig,
    environment: Environment<'_>,
) -> Result<MicrosoftAzure, StoreError> {
    let mut builder = MicrosoftAzureBuilder::new()
        .with_container_name(&config.container)
        // With an endpoint, only a key needs the account.
        .with_account(config.account.clone().unwrap_or_default())
        .with_http_connector(Connector::new(&config.connection, None)?)
        .with_retry(retry_config(None));
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_endpoint(endpoint.trim_end_matches('/').to_owned());
    }

    builder = match (&config.key, &config.sas_token) {
        (Some(key), _) => builder.with_access_key(key.expose()),
        (None, Some(token)) => builder.with_config(Key::SasKey, token.expose()),
        (None, None) => {
            let set =
                IDENTITY.into_iter().filter_map(|(name, key)| Some((key, environment(name)?)));
            set.fold(builder, |builder, (key, value)| {
                builder.with_config(
                    key,
                    if key == Key::AuthorityHost { value.trim_end_matches('/') } else { &value },
                )
            })
        }
    };

    // The library's message may quote the credentials.
    let text = "the Azure account key is not base64, or the SAS token or the endpoint is malformed";
    builder.build().map_err(|_| StoreError::Failed(text.to_owned()))
}
