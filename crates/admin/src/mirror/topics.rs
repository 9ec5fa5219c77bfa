//! Selects a mirror's topics, and changes their configs.

use ottla_client::{Admin, ConfigResource, ResourceType};
use ottla_metadata::mirror::{HOLD, PAUSED};
use ottla_pattern::Dialect;

use super::definition::{self, join_patterns, to_alterations};
use super::report::MirrorReport;
use super::{CONCURRENCY, concurrently};
use crate::{Exit, Failure};

/// The values of some topic configs. `None` deletes one.
pub(super) type TopicChanges = Vec<(&'static str, Option<String>)>;

/// The patterns of `--topic`. Without any, it selects all topics.
#[derive(Clone, Debug, Default)]
pub struct TopicFilter(pub Vec<String>);

impl TopicFilter {
    /// Whether it selects all topics.
    pub fn is_all(&self) -> bool {
        self.0.is_empty()
    }

    /// The selected ones among `names`. Fails if a pattern is invalid or matches none.
    pub fn select<'a>(
        &self,
        names: impl Iterator<Item = &'a String>,
    ) -> Result<Vec<String>, Failure> {
        let names = Vec::from_iter(names.cloned());
        if self.is_all() {
            return Ok(names);
        }

        let compile = |pattern: &str| {
            let compiled = Dialect::Java.compile_anchored(pattern);
            compiled
                .map_err(|error| Failure::usage(format!("invalid --topic {pattern:?}: {error}")))
        };
        for pattern in &self.0 {
            let regex = compile(pattern)?;
            if !names.iter().any(|name| regex.is_match(name)) {
                let failure = Failure::new(
                    Exit::NotFound,
                    format!("none of the mirror's topics matches {pattern:?}"),
                )
                .with_hint("--topic takes a regular expression, such as 'orders.*'.");
                return Err(crate::suggest::with_suggestion(
                    pattern,
                    names.iter().map(String::as_str),
                    failure,
                ));
            }
        }

        let regex = compile(&join_patterns(&self.0))?;
        Ok(names.into_iter().filter(|name| regex.is_match(name)).collect())
    }
}

/// Whether a topic's boolean config is true.
pub(super) async fn has_flag(admin: &Admin, topic: &str, key: &str) -> Result<bool, Failure> {
    let resource = ConfigResource::new(ResourceType::Topic, topic);
    let entries = admin.describe_configs(&resource, Some(&[key]), false).await?;

    Ok(entries
        .iter()
        .filter_map(|it| it.value.as_deref())
        .any(|it| it.eq_ignore_ascii_case("true")))
}

/// Changes the configs of each topic, atomically for each. Returns the first failure after all were tried.
pub(super) async fn alter_topics(
    admin: &Admin,
    changes: impl IntoIterator<Item = (String, TopicChanges)>,
) -> Result<(), Failure> {
    let results = concurrently(changes, CONCURRENCY, |(topic, changes)| {
        Box::pin(async move {
            let changes =
                to_alterations(changes.into_iter().map(|(key, value)| (key.to_owned(), value)));
            admin
                .alter_configs(&ConfigResource::new(ResourceType::Topic, topic), &changes, false)
                .await
        })
    });
    Ok(results.await.into_iter().collect::<Result<(), _>>()?)
}

/// Pauses or resumes a mirror or some of its topics. Resuming also releases the producers that an interrupted promotion
/// still holds.
pub async fn set_paused(
    admin: &Admin,
    report: &MirrorReport,
    filter: &TopicFilter,
    is_paused: bool,
) -> Result<(), Failure> {
    let name = &report.name;
    let topics = filter.select(report.unpromoted_topics().iter())?;

    if filter.is_all() {
        definition::set(admin, name, "paused", is_paused.then_some("true")).await?;
    } else if !is_paused && report.definition.config.is_paused {
        let failure = Failure::new(Exit::Conflict, format!("the whole mirror {name} is paused"));
        return Err(failure.with_hint(format!("Run `ottla mirror resume {name}` without --topic.")));
    }

    match is_paused {
        true if filter.is_all() => Ok(()),
        true => {
            alter_topics(
                admin,
                topics.into_iter().map(|it| (it, vec![(PAUSED, Some("true".to_owned()))])),
            )
            .await
        }
        false => {
            alter_topics(
                admin,
                topics.into_iter().map(|it| (it, vec![(PAUSED, None), (HOLD, None)])),
            )
            .await
        }
    }
}
