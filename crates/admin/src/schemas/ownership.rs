//! The state of Ottla's own registry, and the takeover and hand-back of its topic.

use std::time::Duration;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType};
use ottla_transcoder::RegistryClient;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::Scope;
use super::requests::{get, optional};
use super::scope::{READWRITE, fetch_own_mode};
use crate::suggest::is_missing;
use crate::{Exit, Failure};

/// The topic that stores the schemas.
pub const SCHEMAS_TOPIC: &str = "_schemas";

const MANAGED_CONFIG: &str = "ottla.schema.registry.managed";
/// The scope from which every context inherits.
const ALL_CONTEXTS: &str = ":.__GLOBAL:";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the registry in one Ottla broker.
#[derive(Debug, Serialize, Deserialize)]
pub struct RegistryStatus {
    /// The registry's URL.
    #[serde(skip_deserializing)]
    pub url: String,
    /// Whether Ottla owns the topic. If not, the registry is read-only.
    pub managed: bool,
    /// Whether `ottla tier restore` has yet to write records to the topic.
    #[serde(default)]
    pub restoring: bool,
    /// The mirror that copies the topic, or is going to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    /// Whether the topic was promoted, and has not been written since. The first write takes it over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub promoted: bool,
    /// The mode of the default context, or of all contexts if that restricts more; `None` unless the registry is managed and current.
    #[serde(skip_deserializing)]
    pub mode: Option<String>,
    /// Whether the broker has read the topic to its end.
    pub current: bool,
    /// How far it has read.
    pub offset: i64,
    /// The number of subjects.
    pub subjects: usize,
    /// The number of versions.
    pub versions: usize,
    /// The number of records that it could not read, and has skipped.
    pub unreadable_records: usize,
    /// What in the topic prevents a takeover.
    pub takeover_obstacles: Vec<String>,
    /// What in the topic another registry may not be able to read.
    pub handback_warnings: Vec<String>,
    /// Why the registry does not work.
    pub problem: Option<String>,
}

impl RegistryStatus {
    /// The global mode, if it keeps clients from registering schemas.
    pub fn restrictive_mode(&self) -> Option<&str> {
        self.mode.as_deref().filter(|mode| *mode != READWRITE)
    }
}

/// Fetches the state of an Ottla broker's registry.
///
/// # Errors
/// Fails with [`Exit::NotFound`] for a registry that is not Ottla's.
pub async fn fetch_status(registry: &RegistryClient) -> Result<RegistryStatus, Failure> {
    let url = registry.url().to_owned();

    let Some(mut status) = optional(get::<RegistryStatus>(registry, "ottla/status").await)? else {
        let message = format!("{url} is not the registry of an Ottla broker");
        return Err(Failure::new(Exit::NotFound, message)
            .with_hint("Select a broker's ottla.schema.registry.listener with --registry URL."));
    };

    if status.managed && status.current {
        status.mode = fetch_own_mode(registry, &Scope::Global).await?;

        if status.restrictive_mode().is_none() {
            let inherited =
                fetch_own_mode(registry, &Scope::Named(ALL_CONTEXTS.to_owned())).await?;
            status.mode = inherited.or(status.mode);
        }
    }
    Ok(RegistryStatus { url, ..status })
}

/// Checks that `registry` is that of `admin`'s cluster, and that its topic exists.
///
/// # Errors
/// Fails if it is not, or that cannot be found out.
pub async fn check_cluster(admin: &Admin, registry: &RegistryClient) -> Result<(), Failure> {
    let metadata = admin.client().metadata(Some(&[]), false).await?;
    let own = metadata.cluster_id.as_deref().unwrap_or("unknown");

    let identity: Value = get(registry, "v1/metadata/id").await?;
    let other = identity.pointer("/scope/clusters/kafka-cluster").and_then(Value::as_str);
    if other != Some(own) {
        let url = registry.url();
        let other = other.unwrap_or("unknown");
        return Err(Failure::usage(format!(
            "the registry at {url} belongs to cluster {other}, but the brokers to cluster {own}"
        )));
    }

    match admin.client().refreshed_topic(SCHEMAS_TOPIC, false).await {
        Ok(_) => Ok(()),
        Err(error) if is_missing(error.code()) => {
            Err(Failure::new(Exit::NotFound, format!("topic {SCHEMAS_TOPIC} does not exist"))
                .with_hint("Ottla creates and manages it when the first schema is registered."))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns what prevents a takeover. `group` is the one in which the old registry's instances elect their leader;
/// with `None`, they are not looked for.
///
/// # Errors
/// Fails if something cannot be checked.
pub async fn check_takeover(
    admin: &Admin,
    status: &RegistryStatus,
    group: Option<&str>,
) -> Result<Vec<String>, Failure> {
    let mut obstacles = status.takeover_obstacles.clone();
    if !status.current {
        let cause = status.problem.as_ref().map(|it| format!(": {it}")).unwrap_or_default();
        obstacles.push(format!("the broker has not read {SCHEMAS_TOPIC} to its end{cause}"));
    }

    let partitions = admin.client().refreshed_topic(SCHEMAS_TOPIC, false).await?.partitions.len();
    if partitions != 1 {
        obstacles.push(format!("{SCHEMAS_TOPIC} has {partitions} partitions, but must have one"));
    }

    let configs = admin.describe_configs(&topic(), Some(&["cleanup.policy"]), false).await?;
    let policy = configs.into_iter().find_map(|it| it.value).unwrap_or_default();
    if policy != "compact" {
        obstacles.push(format!(
            "{SCHEMAS_TOPIC} has cleanup.policy={policy}; run `ottla config alter topic {SCHEMAS_TOPIC} --set \
             cleanup.policy=compact`"
        ));
    }

    if let Some(group) = group {
        obstacles.extend(find_running_registry(admin, group).await?);
    }
    Ok(obstacles)
}

async fn find_running_registry(admin: &Admin, group: &str) -> Result<Option<String>, Failure> {
    let members = match admin.describe_group(group).await {
        Ok(description) => description.members,
        Err(error) if is_missing(error.code()) => return Ok(None),
        Err(error) => {
            let hint = "The group would show whether another registry runs. If none does, add --skip-group-check.";
            return Err(Failure::from(error).with_hint(hint));
        }
    };

    Ok(members.first().map(|first| {
        format!(
            "the old registry still seems to run: group {group} has {}, such as one on {}; stop all its instances",
            pluralize(members.len(), "member"),
            first.host.trim_start_matches('/')
        )
    }))
}

/// Takes the topic over or hands it back, and waits until the registry reports that.
///
/// # Errors
/// Fails if the brokers reject the change, or the registry does not follow within the client's timeout.
pub async fn set_managed(
    admin: &Admin,
    registry: &RegistryClient,
    managed: bool,
) -> Result<RegistryStatus, Failure> {
    let change = ConfigAlteration {
        name: MANAGED_CONFIG.to_owned(),
        op: if managed { AlterOp::Set } else { AlterOp::Delete },
        value: managed.then(|| "true".to_owned()),
    };
    admin.alter_configs(&topic(), &[change], false).await?;

    let deadline = Instant::now() + admin.client().options().api_timeout;
    loop {
        let cause = match fetch_status(registry).await {
            Ok(status) if status.managed == managed && (status.current || !managed) => {
                return Ok(status);
            }
            Ok(status) => status.problem,
            Err(failure) => Some(failure.message),
        };

        if Instant::now() >= deadline {
            let state = if managed { "writable" } else { "read-only" };
            let cause = cause.map(|it| format!(": {it}")).unwrap_or_default();
            let message = format!("timed out waiting for the registry to become {state}{cause}");
            let hint =
                format!("{MANAGED_CONFIG} was changed. Run `ottla schema status` again later.");
            return Err(Failure::new(Exit::Connection, message).with_hint(hint));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn topic() -> ConfigResource {
    ConfigResource::new(ResourceType::Topic, SCHEMAS_TOPIC)
}
