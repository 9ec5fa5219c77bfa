//! Checks the schema registries that the brokers serve or the client configs name, and their topic.

use futures_util::future::join_all;
use ottla_cli_support::pluralize;
use ottla_client::{Admin, ClusterMetadata, ConfigResource, Node, ResourceType};
use ottla_transcoder::{RegistryClient, RegistryOptions, is_on_another_loopback, registry_url_of};

use super::{Report, Verdict};
use crate::cluster::nodes::ottla_release;
use crate::diagnosis::GapKind;
use crate::schemas::{RegistryStatus, SCHEMAS_TOPIC, fetch_status, list_subjects};
use crate::suggest::is_missing;
use crate::text::abbreviate_list;
use crate::topics::topics_with_enabled_config;
use crate::{Exit, Failure};

pub(super) const CHECK: &str = "schema registry";
const REPLICAS_MIN: usize = 3;
const CLUSTER_PERMISSION: &str = "DescribeConfigs on the cluster";
const VALIDATION_CONFIGS: [&str; 4] = [
    "confluent.key.schema.validation",
    "confluent.value.schema.validation",
    "redpanda.key.schema.id.validation",
    "redpanda.value.schema.id.validation",
];

/// `brokers` are those that respond. Adds nothing for a cluster that shows no sign of using schemas.
pub(super) async fn check(
    admin: &Admin,
    brokers: &[&Node],
    metadata: &ClusterMetadata,
    configured: Option<&RegistryClient>,
    report: &mut Report,
) {
    let topic = metadata.topics.iter().find(|it| it.name == SCHEMAS_TOPIC);
    let urls = join_all(brokers.iter().map(|it| registry_url_of(admin, it.id))).await;

    let mut has_own = false;
    let mut discovery_error = None;
    for (broker, url) in brokers.iter().zip(urls) {
        match url {
            Ok(None) => {}
            Ok(Some(url)) => {
                has_own = true;
                if configured.is_none_or(|it| it.url() != url) {
                    check_broker(admin, broker, url, report).await;
                }
            }
            Err(error) => discovery_error = Some(error),
        }
    }

    if let Some(registry) = configured {
        check_configured(registry, report).await;
    } else if let Some(error) = discovery_error
        && (has_own || topic.is_some())
    {
        add_gap(&error.into(), CLUSTER_PERMISSION, report);
    }

    match topic.and_then(|topic| topic.partitions.first()) {
        Some(partition) if has_own || configured.is_some() => {
            check_replicas(partition.replicas.len(), metadata.brokers.len(), report);
        }
        Some(_) => {}
        None => check_validation(admin, brokers, metadata, report).await,
    }
}

async fn check_broker(admin: &Admin, broker: &Node, url: String, report: &mut Report) {
    if is_on_another_loopback(&url, broker, admin) {
        let detail = format!("broker {} serves it only to its own host, at {url}", broker.id);
        report.add(CHECK, Verdict::Skipped, detail);
        return;
    }

    let status = async {
        fetch_status(&RegistryClient::new(&RegistryOptions::for_cluster(url, admin))?).await
    };
    match status.await {
        Ok(status) => report_status(&status, report),
        Err(failure) if failure.exit == Exit::Denied => add_gap(&failure, CLUSTER_PERMISSION, report),
        // Not a failure, because the clients on this machine may not use schemas.
        Err(failure) => report.add_with_advice(
            CHECK,
            Verdict::Warning,
            format!("broker {}: {failure}", broker.id),
            "Clients on this machine cannot use it. Check ottla.schema.registry.listener, and that its port is \
             published and not blocked.",
        ),
    }
}

async fn check_configured(registry: &RegistryClient, report: &mut Report) {
    let subjects = match list_subjects(registry, "", false).await {
        Ok(subjects) => pluralize(subjects.len(), "subject"),
        Err(failure) => return report.add_failure(CHECK, failure),
    };

    match fetch_status(registry).await {
        Ok(status) => report_status(&status, report),
        Err(failure) => {
            report.add(CHECK, Verdict::Ok, format!("{} responds; {subjects}", registry.url()));

            // Other implementations have no status.
            if failure.exit != Exit::NotFound {
                add_gap(&failure, CLUSTER_PERMISSION, report);
            }
        }
    }
}

fn report_status(status: &RegistryStatus, report: &mut Report) {
    let url = &status.url;

    if !status.current || status.problem.is_some() {
        let behind = format!("it has not read {SCHEMAS_TOPIC} to its end");
        let detail = format!("{url}: {}", status.problem.as_ref().unwrap_or(&behind));
        let advice =
            format!("Check that {SCHEMAS_TOPIC} has a leader, and the broker's log for the cause.");
        report.add_with_advice(CHECK, Verdict::Failed, detail, advice);
    } else if status.restoring {
        let detail =
            format!("{url} is read-only, because the restore of {SCHEMAS_TOPIC} is unfinished");
        let advice = "Unless `ottla tier restore` is still running, repeat it.";
        report.add_with_advice(CHECK, Verdict::Failed, detail, advice);
    } else if let Some(mirror) = &status.mirror {
        let detail = format!("{url} is read-only until mirror {mirror} is promoted");
        report.add(CHECK, Verdict::Ok, detail);
    } else if status.promoted && status.takeover_obstacles.is_empty() {
        let detail = format!("{url} takes over the promoted {SCHEMAS_TOPIC} at its first write");
        report.add(CHECK, Verdict::Ok, detail);
    } else if let Some(mode) = status.restrictive_mode() {
        let detail = format!("{url} is in {mode} mode, so clients cannot register schemas");
        let advice = "Unless that is intended, or an import is running, run `ottla schema mode --set READWRITE`, or \
            `ottla schema mode :.__GLOBAL: --reset`.";
        report.add_with_advice(CHECK, Verdict::Warning, detail, advice);
    } else if status.managed && status.offset == 0 {
        report.add(CHECK, Verdict::Ok, format!("{url} responds, and has no schemas yet"));
    } else if status.managed {
        let subjects = pluralize(status.subjects, "subject");
        report.add(
            CHECK,
            Verdict::Ok,
            format!("{url} is current and managed by Ottla; {subjects}"),
        );
    } else {
        let detail = format!("{url} is read-only, because Ottla does not manage {SCHEMAS_TOPIC}");
        let advice = "This is expected while another registry writes the topic. To replace that one, run \
            `ottla schema take-over`.";
        report.add_with_advice(CHECK, Verdict::Warning, detail, advice);
    }

    if status.unreadable_records > 0 {
        let records = pluralize(status.unreadable_records, "unreadable record");
        let detail = format!("{url} has skipped {records} in {SCHEMAS_TOPIC}");
        let advice = "Schemas may be missing. If another registry wrote the topic, run `ottla schema compare URL`.";
        report.add_with_advice(CHECK, Verdict::Warning, detail, advice);
    }
}

fn check_replicas(replicas: usize, brokers: usize, report: &mut Report) {
    let wanted = REPLICAS_MIN.min(brokers);

    if replicas < wanted {
        let detail = format!("{SCHEMAS_TOPIC} has only {}", pluralize(replicas, "replica"));
        let advice = format!(
            "Without it, records cannot be decoded. Run `ottla partition move {SCHEMAS_TOPIC} --replication-factor \
             {wanted}`."
        );
        report.add_with_advice(CHECK, Verdict::Warning, detail, advice);
    }
}

async fn check_validation(
    admin: &Admin,
    brokers: &[&Node],
    metadata: &ClusterMetadata,
    report: &mut Report,
) {
    let Some(broker) = brokers.first() else { return };

    match find_topics_without_schemas(admin, broker, metadata).await {
        Ok(topics) if topics.is_empty() => {}
        Ok(topics) => report.add_with_advice(
            CHECK,
            Verdict::Warning,
            format!(
                "{SCHEMAS_TOPIC} does not exist, but these topics validate schemas: {}",
                abbreviate_list(&topics)
            ),
            "No record passes validation. Set ottla.schema.registry.listener, and run `ottla schema register` or \
             `ottla schema import`. If the topic was lost, first restore its schemas with their old ids.",
        ),
        Err(failure) => {
            let permission = format!("Describe on topic {SCHEMAS_TOPIC} and {CLUSTER_PERMISSION}");
            add_gap(&failure, &permission, report);
        }
    }
}

/// The topics that ask for validation, if Ottla has no topic to read their schemas from.
async fn find_topics_without_schemas(
    admin: &Admin,
    broker: &Node,
    metadata: &ClusterMetadata,
) -> Result<Vec<String>, Failure> {
    let topics = topics_with_enabled_config(admin, &metadata.topics, &VALIDATION_CONFIGS).await?;
    if topics.is_empty() {
        return Ok(Vec::new());
    }

    // The metadata also lacks a topic that the user may not describe.
    match admin.client().refreshed_topic(SCHEMAS_TOPIC, false).await {
        Ok(_) => return Ok(Vec::new()),
        Err(error) if is_missing(error.code()) => {}
        Err(error) => return Err(error.into()),
    }

    // Confluent's brokers ask a registry that may be in another cluster.
    let resource = ConfigResource::new(ResourceType::Broker, broker.id.to_string());
    let configs = admin.describe_configs(&resource, None, false).await?;
    let release = ottla_release(configs.iter().map(|it| (it.name.as_str(), it.value.as_deref())));
    Ok(if release.is_some() { Vec::from_iter(topics) } else { Vec::new() })
}

fn add_gap(failure: &Failure, permission: &str, report: &mut Report) {
    if failure.exit == Exit::Denied {
        let detail = format!("not permitted; it needs {permission}");
        report.add(CHECK, Verdict::Skipped, detail).reason = Some(GapKind::NotPermitted);
    } else {
        report.add(CHECK, Verdict::Skipped, format!("unknown: {failure}"));
    }
}
