//! Reads, creates, changes and deletes the definition of a mirror.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType};
use ottla_config::{MirrorConfig, RawConfigs};
use ottla_metadata::mirror::GAP;
use ottla_types::ErrorCode;
use tokio::time::Instant;

use super::report::{MirrorReport, fetch_report};
use super::topics::alter_topics;
use crate::suggest::with_suggestion;
use crate::text::abbreviate_list;
use crate::{Exit, Failure};

/// How long the brokers may take to reach the source and create the topics.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an error of theirs may last.
const ERROR_TIMEOUT: Duration = Duration::from_secs(8);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Values for the keys of a definition, without their prefix. `None` deletes a key.
pub type Settings = BTreeMap<String, Option<String>>;

/// A mirror's definition, as the brokers describe it.
#[derive(Clone, Debug)]
pub struct Definition {
    /// The keys whose values are visible.
    pub config: MirrorConfig,
    /// The sensitive keys.
    pub hidden_keys: Vec<String>,
}

impl Definition {
    fn keys(&self) -> impl Iterator<Item = &String> {
        self.config.texts().keys().chain(&self.hidden_keys)
    }
}

/// Combines regular expressions into one that matches what any of them does.
pub fn join_patterns(patterns: &[String]) -> String {
    // A flag would otherwise apply to the later patterns too.
    let isolate = |it: &String| if it.contains("(?") { format!("(?:{it})") } else { it.clone() };
    Vec::from_iter(patterns.iter().map(isolate)).join("|")
}

fn cluster_resource() -> ConfigResource {
    ConfigResource::new(ResourceType::Broker, "")
}

/// The definitions of all mirrors, by name.
pub async fn list_definitions(admin: &Admin) -> Result<BTreeMap<String, Definition>, Failure> {
    let mut mirrors: BTreeMap<String, (RawConfigs, Vec<String>)> = BTreeMap::new();

    for entry in admin.describe_configs(&cluster_resource(), None, false).await? {
        let Some((name, key)) = MirrorConfig::split_key(&entry.name) else { continue };
        let (texts, hidden) = mirrors.entry(name.to_owned()).or_default();
        match entry.value.clone() {
            Some(value) => drop(texts.insert(key.to_owned(), value)),
            None => hidden.push(key.to_owned()),
        }
    }

    let parse = |(name, (texts, hidden_keys)): (String, _)| match MirrorConfig::read(&name, texts) {
        Ok(config) => Ok((name, Definition { config, hidden_keys })),
        Err(error) => Err(Failure::new(
            Exit::Failed,
            format!("cannot read the definition of mirror {name}: {error}"),
        )),
    };
    mirrors.into_iter().map(parse).collect()
}

/// The definition of one mirror.
pub async fn read_definition(admin: &Admin, name: &str) -> Result<Definition, Failure> {
    let mut all = list_definitions(admin).await?;
    all.remove(name).ok_or_else(|| unknown_mirror(name, all.keys()))
}

pub(super) fn unknown_mirror<'a>(name: &str, known: impl Iterator<Item = &'a String>) -> Failure {
    let failure = Failure::new(Exit::NotFound, format!("mirror {name} does not exist")).with_hint(
        "`ottla mirror status` lists the mirrors. Pass -b with the cluster that holds the copy.",
    );
    with_suggestion(name, known.map(String::as_str), failure)
}

pub(super) fn to_alterations(
    changes: impl IntoIterator<Item = (String, Option<String>)>,
) -> Vec<ConfigAlteration> {
    let op = |value: &Option<String>| if value.is_some() { AlterOp::Set } else { AlterOp::Delete };
    changes
        .into_iter()
        .map(|(name, value)| ConfigAlteration { op: op(&value), name, value })
        .collect()
}

pub(super) async fn write(
    admin: &Admin,
    name: &str,
    settings: Settings,
    validate_only: bool,
) -> Result<(), Failure> {
    let changes = settings.into_iter().map(|(key, value)| (MirrorConfig::key(name, &key), value));
    Ok(admin.alter_configs(&cluster_resource(), &to_alterations(changes), validate_only).await?)
}

pub(super) async fn set(
    admin: &Admin,
    name: &str,
    key: &str,
    value: Option<&str>,
) -> Result<(), Failure> {
    write(admin, name, [(key.to_owned(), value.map(str::to_owned))].into(), false).await
}

/// A request for a complete sync.
pub(super) struct SyncRequest {
    previous: Option<String>,
}

impl SyncRequest {
    /// Writes `settings` together with the request. `current` is the definition before.
    pub(super) async fn send(
        admin: &Admin,
        name: &str,
        current: Option<&MirrorConfig>,
        mut settings: Settings,
    ) -> Result<Self, Failure> {
        settings
            .insert("sync.request".to_owned(), Some(ottla_cli_support::random_uuid()?.to_string()));
        write(admin, name, settings, false).await?;
        Ok(Self { previous: current.map(|it| it.sync_request.clone()) })
    }

    /// Whether `served` is this request, or one that another command has made since.
    pub(super) fn is_served_by(&self, served: Option<&String>, report: &MirrorReport) -> bool {
        served == Some(&report.definition.config.sync_request) && served != self.previous.as_ref()
    }
}

/// Defines a mirror, and waits until its topics exist. Repeating it with the same source replaces the settings.
pub async fn create_mirror(
    admin: &Admin,
    name: &str,
    mut settings: Settings,
) -> Result<MirrorReport, Failure> {
    let current = list_definitions(admin).await?.remove(name);

    if let Some(current) = &current {
        let is_same = |key: &str| {
            settings.get(key).and_then(Option::as_ref) == current.config.texts().get(key)
        };
        if !(is_same("cluster.id") && is_same("topics")) || current.config.is_closed {
            let hint =
                format!("Change it with `ottla mirror alter {name}`, or choose another name.");
            return Err(Failure::new(Exit::Conflict, format!("mirror {name} already exists"))
                .with_hint(hint));
        }
        delete_client_keys(current, &mut settings);
    }

    let request =
        SyncRequest::send(admin, name, current.as_ref().map(|it| &it.config), settings).await?;
    wait_for_topics(admin, name, &request).await
}

/// Changes a definition. If `settings` has the source, it replaces all client configs.
pub async fn alter_mirror(
    admin: &Admin,
    name: &str,
    mut settings: Settings,
) -> Result<MirrorReport, Failure> {
    let current = read_definition(admin, name).await?;
    if settings.contains_key("source") {
        delete_client_keys(&current, &mut settings);
    }

    let request = SyncRequest::send(admin, name, Some(&current.config), settings).await?;
    if current.config.is_paused || current.config.is_closed {
        return fetch_report(admin, name).await;
    }
    wait_for_topics(admin, name, &request).await
}

pub(super) fn delete_client_keys(current: &Definition, settings: &mut Settings) {
    for key in current.keys().filter(|key| key.starts_with("client.")) {
        settings.entry(key.clone()).or_insert(None);
    }
}

async fn wait_for_topics(
    admin: &Admin,
    name: &str,
    request: &SyncRequest,
) -> Result<MirrorReport, Failure> {
    let start = Instant::now();

    loop {
        // The broker that responds may not have the definition yet.
        let error = match fetch_report(admin, name).await {
            Ok(report) => {
                let sync = report.sync.as_ref();
                if request.is_served_by(sync.and_then(|it| it.topics_request.as_ref()), &report) {
                    return Ok(report);
                }
                sync.and_then(|it| it.error.clone())
            }
            Err(failure) if failure.exit == Exit::NotFound && start.elapsed() < ERROR_TIMEOUT => {
                None
            }
            Err(failure) => return Err(failure),
        };

        let timeout = if error.is_some() { ERROR_TIMEOUT } else { START_TIMEOUT };
        if start.elapsed() > timeout {
            let reason = error.unwrap_or_else(|| "timed out".to_owned());
            let hint = format!(
                "The brokers keep trying; `ottla mirror status {name}` shows the result. Correct the mirror with `ottla \
                 mirror alter {name}`, or remove it with `ottla mirror delete {name}`."
            );
            let message = format!(
                "mirror {name} is defined, but the brokers have not synced its topics: {reason}"
            );
            return Err(Failure::new(Exit::Failed, message).with_hint(hint));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deletes a mirror. Its promoted topics stay; the others must be promoted first, unless `deletes_topics` is set.
pub async fn delete_mirror(
    admin: &Admin,
    report: &MirrorReport,
    deletes_topics: bool,
) -> Result<(), Failure> {
    let name = &report.name;
    let copied = report.unpromoted_topics();

    if !copied.is_empty() && !deletes_topics {
        let hint = format!(
            "Run `ottla mirror promote {name}` or `ottla mirror failover {name}` first, or add --delete-topics."
        );
        let message = format!("mirror {name} still copies {}", abbreviate_list(&copied));
        return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
    }

    // Otherwise the brokers would create the topics again.
    set(admin, name, "closed", Some("true")).await?;
    for chunk in copied.chunks(100) {
        for result in admin.delete_topics(&Vec::from_iter(chunk.iter().map(String::as_str))).await?
        {
            match result {
                Err(error) if error.code != ErrorCode::UnknownTopicOrPartition => {
                    return Err(error.into());
                }
                _ => {}
            }
        }
    }

    // A partition whose records have all expired would skip the offsets again.
    let promoted = report.topics.iter().filter(|it| it.is_promoted && it.has_reported());
    alter_topics(admin, promoted.map(|it| (it.topic.clone(), vec![(GAP, None)]))).await?;

    let keys =
        report.definition.keys().cloned().chain(["closed".to_owned(), "sync.request".to_owned()]);
    write(admin, name, keys.map(|key| (key, None)).collect(), false).await
}
