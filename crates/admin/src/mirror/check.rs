//! Tries every request that a mirror would send to a source, and says what each failure costs. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use ottla_auth::{AclFilter, PatternType, ResourceType as AclResource};
use ottla_client::{Admin, ConfigEntry, ConfigResource, ConfigSource, ResourceType, TopicMetadata};
use ottla_config::MirrorConfig;
use ottla_mirror::COPIED_KEYS;
use ottla_protocol::ApiKey;
use serde::Serialize;

use super::batches::RemoteLog;
use super::definition::{self, Settings};
use super::report::BrokerReports;
use super::{CONCURRENCY, concurrently};
use crate::Failure;
use crate::text::abbreviate_list;

/// The version of Fetch in Kafka 2.1.
const FETCH_VERSION_MIN: i16 = 10;
/// Each fetch may return one whole batch.
const FETCHES_MAX: usize = 16;

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckLevel {
    /// It works.
    Ok,
    /// The mirror works, but lacks something.
    Warning,
    /// The mirror cannot work as requested.
    Failed,
}

/// The result of one check.
#[derive(Clone, Debug, Serialize)]
pub struct CheckFinding {
    /// What was checked.
    pub check: &'static str,
    /// How serious the result is.
    pub level: CheckLevel,
    /// The result.
    pub detail: String,
}

/// What a mirror would get from a source.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CheckReport {
    /// The source's cluster id.
    pub cluster_id: Option<String>,
    /// The topics that would be copied.
    pub topics: Vec<String>,
    /// The results.
    pub findings: Vec<CheckFinding>,
}

impl CheckReport {
    /// The details of the findings with this level.
    pub fn details(&self, level: CheckLevel) -> impl Iterator<Item = &str> {
        self.findings.iter().filter(move |it| it.level == level).map(|it| it.detail.as_str())
    }

    fn add(&mut self, check: &'static str, level: CheckLevel, detail: impl Into<String>) {
        self.findings.push(CheckFinding { check, level, detail: detail.into() });
    }
}

/// Checks a mirror with these settings, which have no cluster id yet. Fails only if the source is unreachable.
pub async fn check_source(
    admin: &Admin,
    source: &Admin,
    name: &str,
    settings: &Settings,
) -> Result<CheckReport, Failure> {
    let texts = settings.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
    let config = MirrorConfig::read(name, texts.collect()).map_err(|error| {
        Failure::usage(error.to_string()).with_hint(
            "--topic, --exclude and --group take regular expressions, such as '.*' or 'orders.*'.",
        )
    })?;

    let on_source = |error| {
        let failure = Failure::from(&error);
        let hint = "Check --source, and the TLS and SASL settings in --source-config. This machine and every broker must reach the source.";
        Failure { message: format!("the source: {}", failure.message), ..failure }.with_hint(hint)
    };
    let metadata = source.client().metadata(None, false).await.map_err(on_source)?;
    let connection = source.client().connect_to_any_broker().await.map_err(on_source)?;

    let mut report =
        CheckReport { cluster_id: metadata.cluster_id.clone(), ..CheckReport::default() };
    let cluster = metadata.cluster_id.as_deref().unwrap_or("without an id");
    report.add(
        "source",
        CheckLevel::Ok,
        format!(
            "cluster {cluster}, {}",
            ottla_cli_support::pluralize(metadata.brokers.len(), "broker")
        ),
    );
    if connection
        .supported_version_range(ApiKey::Fetch)
        .is_none_or(|(_, max)| max < FETCH_VERSION_MIN)
    {
        report.add(
            "source",
            CheckLevel::Warning,
            "the source is older than Kafka 2.1, the oldest supported release",
        );
    }

    let is_selected =
        |it: &TopicMetadata| !it.internal && it.error.is_none() && config.matches_topic(&it.name);
    let mut topics = Vec::from_iter(metadata.topics.into_iter().filter(is_selected));
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    report.topics = topics.iter().map(|it| it.name.clone()).collect();

    check_target(admin, &config, settings, &mut report).await;
    check_topics(source, &topics, &mut report).await;
    check_configs(source, &config, &mut report).await;
    check_groups(source, &config, &mut report).await;
    check_acls(admin, source, &config, &mut report).await;
    Ok(report)
}

async fn check_target(
    admin: &Admin,
    config: &MirrorConfig,
    settings: &Settings,
    report: &mut CheckReport,
) {
    let checked = async {
        let reports = BrokerReports::fetch(admin).await?;
        let mut mirrors = BTreeMap::new();
        for name in reports.names() {
            mirrors.extend(reports.topics(name).into_iter().map(|it| (it.topic, name.clone())));
        }

        let mut settings = settings.clone();
        settings.insert("cluster.id".to_owned(), report.cluster_id.clone());
        if !definition::list_definitions(admin).await?.contains_key(&config.name) {
            definition::write(admin, &config.name, settings, true).await?;
        }

        // By the mirror that has them, if any.
        let mut taken: BTreeMap<Option<String>, Vec<String>> = BTreeMap::new();
        for topic in admin.client().metadata(None, false).await?.topics {
            let mirror = mirrors.remove(&topic.name);
            if report.topics.binary_search(&topic.name).is_ok()
                && mirror.as_ref() != Some(&config.name)
            {
                taken.entry(mirror).or_default().push(topic.name);
            }
        }
        Ok::<_, Failure>(taken)
    };

    let taken = match checked.await {
        Ok(taken) => taken,
        Err(failure) => return report.add("target", CheckLevel::Failed, failure.message),
    };
    if taken.is_empty() {
        report.add("target", CheckLevel::Ok, "this cluster can hold the mirror");
    }
    for (mirror, topics) in taken {
        let topics = abbreviate_list(&topics);
        let detail = match mirror {
            Some(name) => {
                format!("mirror {name} has {topics}, so a new mirror must leave them out")
            }
            None => format!(
                "this cluster already has {topics}; leave them out with --exclude, or delete them"
            ),
        };
        report.add("target", CheckLevel::Failed, detail);
    }
}

async fn check_topics(source: &Admin, topics: &[TopicMetadata], report: &mut CheckReport) {
    if topics.is_empty() {
        return report.add(
            "topics",
            CheckLevel::Warning,
            "no topic of the source matches yet, or the user may not describe any that does; --topic takes a regular \
             expression, and -b is the cluster that gets the copy",
        );
    }

    let results = concurrently(topics, FETCHES_MAX, |topic| {
        Box::pin(async move {
            let online = topic.partitions.iter().find(|it| it.leader.is_some());
            let Some(index) = online.map(|it| it.index) else { return Ok(()) };

            let log = RemoteLog::on_source(source, &topic.name, index);
            match log.fetch(log.offsets().await?.end, 1).await {
                Err(error) if !error.is_retriable() => Err(Failure::from(error)),
                _ => Ok(()),
            }
        })
    });

    let results = results.await;
    let failed = Vec::from_iter(
        topics.iter().zip(&results).filter(|(_, it)| it.is_err()).map(|(it, _)| it.name.clone()),
    );
    if let Some(failure) = results.into_iter().find_map(Result::err) {
        return report.add(
            "topics",
            CheckLevel::Failed,
            format!(
                "cannot read {} on the source, which needs Read: {failure}",
                abbreviate_list(&failed)
            ),
        );
    }

    let partitions = ottla_cli_support::pluralize(
        topics.iter().map(|it| it.partitions.len()).sum::<usize>(),
        "partition",
    );
    report.add(
        "topics",
        CheckLevel::Ok,
        format!("can read {} ({partitions})", abbreviate_list(&report.topics)),
    );
    if topics.iter().any(|it| it.id.is_zero()) {
        report.add(
            "topics",
            CheckLevel::Ok,
            "the source has no topic ids, so a recreated topic is recognized only by its records",
        );
    }
}

async fn check_configs(source: &Admin, config: &MirrorConfig, report: &mut CheckReport) {
    let results = concurrently(report.topics.clone(), CONCURRENCY, |topic| {
        Box::pin(async move {
            (
                source
                    .describe_configs(
                        &ConfigResource::new(ResourceType::Topic, &topic),
                        None,
                        false,
                    )
                    .await,
                topic,
            )
        })
    });

    let mut hidden = Vec::new();
    let mut not_copied: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (result, topic) in results.await {
        let entries = result.unwrap_or_default();
        let is_known = |key: &str| {
            config.topic_configs.contains_key(key)
                || entries.iter().any(|it| it.name == key && it.value.is_some())
        };
        if !["cleanup.policy", "retention.ms", "retention.bytes"].into_iter().all(is_known) {
            hidden.push(topic.clone());
        }

        for entry in
            entries.iter().filter(|it| is_lost(it) && !config.topic_configs.contains_key(&it.name))
        {
            not_copied.entry(entry.name.clone()).or_default().push(topic.clone());
        }
    }

    if hidden.is_empty() {
        report.add(
            "configs",
            CheckLevel::Ok,
            "retention, compaction, message size, compression and timestamp configs are copied",
        );
    } else {
        let detail = format!(
            "the source hides the retention or cleanup policy of {}; nothing expires until you allow DescribeConfigs or set them with --config",
            abbreviate_list(&hidden)
        );
        report.add("configs", CheckLevel::Warning, detail);
    }
    for (key, topics) in not_copied {
        report.add(
            "configs",
            CheckLevel::Warning,
            format!("{key} of {} is not copied; --config sets it", abbreviate_list(&topics)),
        );
    }
}

/// Whether the source has a setting that its operator has chosen, and that a mirror does not get.
fn is_lost(entry: &ConfigEntry) -> bool {
    let is_chosen = match entry.name.as_str() {
        "min.insync.replicas" => entry.value.as_deref().is_some_and(|it| it != "1"),
        name => {
            entry.source == ConfigSource::Topic
                && !name.starts_with("ottla.mirror.")
                && !name.starts_with("message.timestamp.")
        }
    };
    is_chosen && !COPIED_KEYS.contains(&entry.name.as_str())
}

async fn check_groups(source: &Admin, config: &MirrorConfig, report: &mut CheckReport) {
    let mut groups = match source.list_groups().await {
        Ok(groups) => groups,
        Err(error) => {
            return report.add(
                "groups",
                CheckLevel::Warning,
                format!("no group offsets can be copied: {error}"),
            );
        }
    };
    groups.retain(|it| config.matches_group(&it.id));

    let results = concurrently(groups, CONCURRENCY, |group| {
        Box::pin(async move {
            let partitions = match group.kind.eq_ignore_ascii_case("share") {
                true => source
                    .share_group_offsets(&group.id)
                    .await
                    .map(|it| Vec::from_iter(it.into_keys())),
                false => {
                    source.group_offsets(&group.id).await.map(|it| Vec::from_iter(it.into_keys()))
                }
            };
            (group.id, partitions)
        })
    });

    let mut copied = Vec::new();
    for (id, result) in results.await {
        match result {
            Ok(partitions)
                if partitions
                    .iter()
                    .any(|(topic, _)| report.topics.binary_search(topic).is_ok()) =>
            {
                copied.push(id)
            }
            Ok(_) => {}
            Err(error) => {
                return report.add(
                    "groups",
                    CheckLevel::Warning,
                    format!("the offsets of group {id} cannot be copied: {error}"),
                );
            }
        }
    }

    copied.sort();
    match copied.is_empty() {
        true => report.add(
            "groups",
            CheckLevel::Warning,
            "the source shows no group with offsets in these topics; if it has any, the user lacks Describe on them",
        ),
        false => report.add(
            "groups",
            CheckLevel::Ok,
            format!("the offsets of {} are copied", abbreviate_list(&copied)),
        ),
    }
}

async fn check_acls(
    admin: &Admin,
    source: &Admin,
    config: &MirrorConfig,
    report: &mut CheckReport,
) {
    let all = AclFilter::default();
    let acls = match source.describe_acls(&all).await {
        Ok(acls) if config.copies_acls => acls,
        Ok(acls) if !acls.is_empty() => {
            return report.add(
                "ACLs",
                CheckLevel::Warning,
                "the source has ACLs, which are copied only with --acls",
            );
        }
        Err(error) if config.copies_acls => {
            return report.add(
                "ACLs",
                CheckLevel::Failed,
                format!("cannot read the source's ACLs: {error}"),
            );
        }
        _ => return,
    };
    if let Err(error) = admin.describe_acls(&all).await {
        return report.add(
            "ACLs",
            CheckLevel::Failed,
            format!("cannot read this cluster's ACLs: {error}"),
        );
    }
    report.add(
        "ACLs",
        CheckLevel::Ok,
        "the ACLs on the topics, their groups and their writers' transactional ids are copied",
    );

    let is_pattern = |it: &&ottla_auth::Acl| {
        it.resource_type != AclResource::Cluster
            && (it.pattern_type == PatternType::Prefixed || it.is_for_all_names())
    };
    if acls.iter().any(|it| is_pattern(&it)) {
        let detail = "prefixed and wildcard ACLs are copied only for the names that exist; add patterns yourself for new groups and transactional ids, as in Kafka Streams";
        report.add("ACLs", CheckLevel::Warning, detail);
    }

    // A user may also authenticate in a way that cannot be listed.
    let Ok(users) = admin.describe_scram_credentials(&[]).await else { return };
    let principals =
        acls.iter().filter(|it| !it.principal.is_everyone()).map(|it| it.principal.as_str());
    let principals = BTreeSet::from_iter(
        principals.map(|it| config.principals.get(it).map_or(it, String::as_str)),
    );
    let has_user = |principal: &&str| {
        users.iter().any(|(user, _)| principal.strip_prefix("User:") == Some(user))
    };

    let missing =
        Vec::from_iter(principals.into_iter().filter(|it| !has_user(it)).map(str::to_owned));
    if !missing.is_empty() {
        report.add(
            "ACLs",
            CheckLevel::Warning,
            format!(
                "credentials are never copied, and this cluster has no SCRAM user for {}",
                abbreviate_list(&missing)
            ),
        );
    }
}
