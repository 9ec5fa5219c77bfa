//! `kafka-broker-api-versions`.

use std::collections::BTreeMap;

use ottla_client::{Client, HostPort};
use ottla_protocol::{ApiKey, ApiVersionsResponse};

use crate::connect::{Properties, client};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::joptsimple::{OptionSpec, Options, option_with_argument};
use crate::output::print_line;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "server(s)", "REQUIRED: the brokers to connect to."),
    option_with_argument("command-config", "file", "A properties file with client configs."),
];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(&options, "This tool helps to retrieve broker version information.")?;
    options.require(&["bootstrap-server"]).map_err(EarlyExit::Usage)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
    let client = client(bootstrap, &properties, "admin-1")?;

    let metadata = client.metadata(Some(&[]), false).await;
    let mut nodes = metadata.map_err(|_| metadata_failure_exception(&client))?.brokers;
    nodes.sort_by_key(|node| node.id);

    for node in nodes {
        let rack = node.rack.as_deref().unwrap_or("null");
        let id = node.id;
        let versions = match client.connect_to_broker(id).await {
            Ok(connection) => format_api_versions(connection.api_versions()),
            Err(error) => format!("ERROR: {error}"),
        };
        print_line(&format!(
            "{} (id: {id} rack: {rack} isFenced: false) -> {versions}",
            node.address
        ));
    }
    Ok(())
}

fn metadata_failure_exception(client: &Client) -> EarlyExit {
    let format_node = |(index, address): (usize, &HostPort)| {
        format!("{address} (id: -{} rack: null isFenced: false)", index + 1)
    };
    let servers: Vec<_> = client.options().bootstrap.iter().enumerate().map(format_node).collect();
    EarlyExit::Exception {
        class: "java.lang.RuntimeException".to_owned(),
        message: format!("Request METADATA failed on brokers [{}]", servers.join(", ")),
    }
}

/// Formats a broker's API versions, each with the highest version that a Kafka 4.3 client can use.
fn format_api_versions(response: &ApiVersionsResponse) -> String {
    let mut lines = BTreeMap::new();
    // Every API starts as unsupported; the loop below replaces the lines of those in the response.
    for api in ApiKey::all().filter(|api| api.on_broker()) {
        if latest_usable_version(api).is_some() {
            lines.insert(api.key(), format!("{}({}): UNSUPPORTED", api.name(), api.key()));
        }
    }

    for api in &response.api_keys {
        let low = api.min_version;
        let high = api.max_version;
        let range = if low == high { low.to_string() } else { format!("{low} to {high}") };
        let known = ApiKey::from_key(api.api_key);
        let line = match known.and_then(|known| Some((known, latest_usable_version(known)?))) {
            None => format!("UNKNOWN({}): {range}", api.api_key),
            Some((known, newest)) => {
                let usable = if newest < low {
                    "unusable: node too new".to_owned()
                } else if high < *known.versions().start() {
                    "unusable: node too old".to_owned()
                } else {
                    format!("usable: {}", newest.min(high))
                };
                format!("{}({}): {range} [{usable}]", known.name(), api.api_key)
            }
        };
        lines.insert(api.api_key, line);
    }

    let lines: Vec<String> = lines.into_values().collect();
    format!("(\n\t{}\n)", lines.join(",\n\t"))
}

/// The latest version of an API that a Kafka 4.3 client supports, or `None` if it does not know the API. The overrides
/// are needed because Ottla's message definitions include versions from later releases.
fn latest_usable_version(api: ApiKey) -> Option<i16> {
    match api {
        ApiKey::StreamsGroupTopologyDescriptionUpdate | ApiKey::UnregisterController => None,
        ApiKey::StreamsGroupHeartbeat | ApiKey::StreamsGroupDescribe => Some(0),
        ApiKey::DeleteGroups => Some(2),
        ApiKey::ApiVersions => Some(4),
        ApiKey::TxnOffsetCommit => Some(5),
        other => Some(*other.versions().end()),
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::api_versions_response::ApiVersion;

    use super::*;

    fn check(api_key: i16, min_version: i16, max_version: i16, expected: &str) {
        let api = ApiVersion { api_key, min_version, max_version };
        let response = ApiVersionsResponse { api_keys: vec![api], ..Default::default() };
        let text = format_api_versions(&response);
        assert!(text.contains(&format!("\t{expected}")), "{expected} is not in {text}");
        assert!(text.contains("\tEndTxn(26): UNSUPPORTED,\n"), "{text}");
    }

    #[test]
    fn api_versions_use_kafka_format() {
        check(18, 0, 5, "ApiVersions(18): 0 to 5 [usable: 4],\n");
        check(1, 19, 20, "Fetch(1): 19 to 20 [unusable: node too new],\n");
        check(1, 0, 3, "Fetch(1): 0 to 3 [unusable: node too old],\n");
        check(47, 0, 0, "OffsetDelete(47): 0 [usable: 0],\n");
        check(999, 1, 2, "UNKNOWN(999): 1 to 2\n)");
    }
}
