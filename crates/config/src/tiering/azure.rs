//! The plugin's `storage.azure.*` keys.

use ottla_types::Secret;

use super::plugin_keys::PluginKeys;
use super::{BucketConfig, StoreConnection};
use crate::reader::Reader;

const CONNECTION_STRING: &str = "storage.azure.connection.string";

/// A container in Azure Blob Storage. Without a key or a token, the `AZURE_*` environment variables or a managed
/// identity provide the credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AzureConfig {
    /// The container's name.
    pub container: String,
    /// The storage account.
    pub account: Option<String>,
    /// The account's URL, if it is not the usual one.
    pub endpoint: Option<String>,
    /// The account's key.
    pub key: Option<Secret>,
    /// A shared access signature.
    pub sas_token: Option<Secret>,
    /// The size of the blocks of an upload.
    pub part_bytes: u32,
    /// How the store is reached.
    pub connection: StoreConnection,
}

pub(super) fn read(r: &Reader<'_>, keys: &mut PluginKeys<'_>, container: String) -> BucketConfig {
    let mut settings = AccountSettings {
        account: keys.text("storage.azure.account.name"),
        key: keys.text("storage.azure.account.key"),
        token: keys.text("storage.azure.sas.token"),
        endpoint: keys.endpoint("storage.azure.endpoint.url"),
    };

    if let Some(text) = keys.text(CONNECTION_STRING) {
        if !settings.is_empty() {
            keys.violate(
                CONNECTION_STRING,
                "must not be combined with an account name, key, token or endpoint",
            );
        }
        settings = parse_connection_string(&text);
    }

    let AccountSettings { account, mut endpoint, key, token } = settings;
    // The account name is part of the default endpoint, and of a signature made with the key.
    let needs_account = endpoint.is_none() || key.is_some();
    if needs_account && account.is_none() {
        keys.violate(
            "storage.azure.account.name",
            "must be set, or be the AccountName of the connection string",
        );
    }

    if endpoint.as_ref().is_some_and(|url| url.contains(['@', '?'])) {
        keys.violate(CONNECTION_STRING, "must not have credentials in its BlobEndpoint");
    }

    // Remove the container from a URL as the portal shows it. An emulator's URL ends in the account instead, which must
    // stay even if it has the container's name.
    if account.as_ref() != Some(&container) {
        let suffix = format!("/{container}");
        endpoint =
            endpoint.map(|url| url.trim_end_matches('/').trim_end_matches(&suffix).to_owned());
    }

    BucketConfig::Azure(Box::new(AzureConfig {
        container,
        account,
        endpoint,
        key: key.map(Secret::from),
        sas_token: token.map(Secret::from),
        part_bytes: keys
            .count("storage.azure.upload.block.size", 100 << 10..=u32::MAX / 2)
            .unwrap_or(8 << 20),
        connection: StoreConnection::read(r),
    }))
}

/// The settings that come either from separate keys or from a connection string.
struct AccountSettings {
    account: Option<String>,
    endpoint: Option<String>,
    key: Option<String>,
    token: Option<String>,
}

impl AccountSettings {
    fn is_empty(&self) -> bool {
        self.account.is_none()
            && self.endpoint.is_none()
            && self.key.is_none()
            && self.token.is_none()
    }
}

fn parse_connection_string(text: &str) -> AccountSettings {
    let field = |name: &str| {
        let mut fields = text.split(';').filter_map(|field| field.split_once('='));
        fields
            .find(|(key, _)| key.trim().eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim().to_owned())
    };
    let standard = || {
        let protocol = field("DefaultEndpointsProtocol").unwrap_or_else(|| "https".to_owned());
        Some(format!("{protocol}://{}.blob.{}", field("AccountName")?, field("EndpointSuffix")?))
    };
    AccountSettings {
        account: field("AccountName"),
        endpoint: field("BlobEndpoint").or_else(standard),
        key: field("AccountKey"),
        token: field("SharedAccessSignature"),
    }
}
