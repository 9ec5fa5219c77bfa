//! Loads the configuration from a file, the environment and the command line.

use std::path::Path;

use ottla_cli_support::{SystemLookup, read_properties};
use ottla_config::properties::decode;
use ottla_config::{
    BrokerConfig, ConfigError, Input, Loaded, Lookup, Notice, Problem, Rejected, load,
    parse_override,
};
use ottla_metrics::MetricsRules;
use ottla_types::format_with_causes;

use crate::{Exit, Failure};

/// Checks a node's security setup and directories with the server's startup code, which this crate does not link.
/// Returns notices, or the failure that a start would report.
pub type StartupCheck = fn(&Loaded) -> Result<Vec<String>, Failure>;

/// Loads a node's configuration.
///
/// # Errors
/// Fails if the file cannot be read or the configuration is invalid.
pub fn read_settings(
    file: Option<&Path>,
    overrides: &[String],
    strict: bool,
) -> Result<Loaded, Failure> {
    validate_config(&read_config_sources(file, overrides, strict)?).map_err(|rejected| {
        Failure::new(Exit::Usage, rejected.to_string()).with_hint(config_hint(&rejected))
    })
}

/// Validates a configuration, both at node startup and for `ottla config check`.
pub fn validate_config(input: &Input) -> Result<Loaded, Rejected> {
    let mut loaded = load(input, &SystemLookup)?;
    let config = &loaded.config;
    let Some(path) = &config.metrics_rules else { return Ok(loaded) };
    if config.http_listener.is_none() {
        return Ok(loaded);
    }

    let read = read_properties(path.as_ref()).map_err(|error| error.to_string());
    let rules = read
        .and_then(|text| MetricsRules::parse(&text).map_err(|error| format_with_causes(&error)));
    match rules {
        Ok(rules) => {
            let ignored = rules.ignored().iter();
            loaded
                .notices
                .extend(ignored.map(|warning| Notice::Doubtful(format!("{path}: {warning}"))));
            Ok(loaded)
        }
        Err(reason) => {
            let name = "ottla.metrics.rules".to_owned();
            let origin = loaded.settings.get(&name).map(|setting| setting.origin.clone());
            let error = ConfigError::Value { name, value: path.clone(), reason };
            Err(Rejected { problems: vec![Problem { origin, error }], notices: loaded.notices })
        }
    }
}

/// The hint for an invalid configuration.
pub(crate) fn config_hint(rejected: &Rejected) -> &'static str {
    let missing = |problem: &Problem| matches!(&problem.error, ConfigError::Missing { name } if !name.starts_with("rsm."));
    if rejected.problems.iter().any(missing) {
        "A combined broker and controller needs process.roles=broker,controller, node.id, \
         controller.listener.names, listeners, controller.quorum.voters and log.dirs; without a file, `ottla \
         server` provides defaults for all of them. Run `ottla config explain KEY` for details on a key."
    } else {
        "Run `ottla config explain KEY` to see a key's meaning and valid values."
    }
}

/// The hint for an unformatted node whose config names other controllers; `None` for a single-node cluster. Such a node
/// must not be told to create a cluster of its own.
pub fn joining_node_hint(config: &BrokerConfig) -> Option<String> {
    let quorum = &config.quorum;
    let caution = if !config.roles.controller {
        ""
    } else if quorum.voters.len() > 1 {
        " If this controller has run before, format it only while the other voters are all running and have a leader: \
         in a static quorum, voters with empty disks can outvote the others and erase the cluster's metadata. \
         Otherwise see \"Recover from a lost majority\" in docs/operate/quorum.md."
    } else if quorum.voters.is_empty() && quorum.bootstrap_servers.len() > 1 {
        " Add --no-initial-controllers to join an existing quorum; for a new one, see \"Bootstrap a quorum\" in \
         docs/operate/quorum.md."
    } else {
        return None;
    };

    Some(format!(
        "If the directory should contain data, check log.dirs and that its disk is mounted. To format it, run `ottla \
         storage format --cluster-id ID --ignore-formatted --config FILE` with the same ID on all nodes; in a \
         container, set CLUSTER_ID.{caution}"
    ))
}

/// Reads the config file, the `KAFKA_*` environment variables and the overrides, without validating the configs.
pub fn read_config_sources(
    file: Option<&Path>,
    overrides: &[String],
    strict: bool,
) -> Result<Input, Failure> {
    let file = match file {
        None => None,
        Some(path) => {
            let unreadable = |error| {
                let text = format!("failed to read {}: {error}", path.display());
                Failure::new(Exit::NotFound, text).with_hint(
                    "Specify a node's server.properties. Without a file, `ottla server` runs a node on loopback \
                     with its data in ./data.",
                )
            };
            Some((path.display().to_string(), read_properties(path).map_err(unreadable)?))
        }
    };
    let overrides = overrides.iter().map(|text| parse_override(text));
    let overrides = overrides.collect::<Result<Vec<_>, _>>();
    Ok(Input {
        file,
        env: config_env_vars(),
        overrides: overrides.map_err(|error| Failure::usage(error.to_string()))?,
        strict,
    })
}

/// The cluster id from the environment variables of Apache's and Bitnami's container images.
pub fn cluster_id_from_env() -> Option<String> {
    let names = ["CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"];
    let lookup =
        |name| SystemLookup.env(name).map(|id| id.trim().to_owned()).filter(|id| !id.is_empty());
    names.into_iter().find_map(lookup)
}

/// The environment variables that may set configs; others are ignored.
fn config_env_vars() -> Vec<(String, String)> {
    let text = |os: std::ffi::OsString| decode(os.as_encoded_bytes());
    let all = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    all.filter(|(name, _)| name.starts_with("KAFKA_")).collect()
}
