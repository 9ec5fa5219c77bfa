//! Finds what the bucket has of another cluster: its backup or, if it left none, the directories of its topics.

use std::collections::{BTreeMap, BTreeSet};

use ottla_tier::{
    Backup, METADATA_TOPIC, ManifestKey, ObjectStore as _, TopicBackup, split_directory,
    superseded_manifest,
};
use ottla_types::{PartitionIndex, TopicId, TopicName};

use super::RestoreOptions;
use crate::text::format_time;
use crate::tier::{Store, store_failure};
use crate::{Exit, Failure, Reporter};

/// The keys of the manifests, by directory and partition.
type Manifests = BTreeMap<String, BTreeMap<PartitionIndex, Vec<String>>>;

#[derive(Default)]
pub(super) struct Listing {
    pub(super) manifests: Manifests,
    others: BTreeSet<String>,
}

impl Listing {
    /// The number of segments that were left out, because a rollback has discarded them.
    pub(super) fn count_superseded(&self) -> usize {
        self.others.iter().filter_map(|key| superseded_manifest(key)).count()
    }

    async fn add(&mut self, store: &Store, prefix: &str) -> Result<(), Failure> {
        let listed = store.bucket.list(prefix, |key| match ManifestKey::parse(&key) {
            Some(found) => self
                .manifests
                .entry(found.directory.to_owned())
                .or_default()
                .entry(found.partition)
                .or_default()
                .push(key.clone()),
            None => _ = self.others.insert(key),
        });
        listed.await.map_err(|error| store_failure(&error))?;

        let superseded: BTreeSet<_> =
            self.others.iter().filter_map(|key| superseded_manifest(key)).collect();
        for keys in self.manifests.values_mut().flat_map(|partitions| partitions.values_mut()) {
            keys.retain(|key| !superseded.contains(key.as_str()));
        }

        Ok(())
    }
}

pub(super) struct Source {
    /// Has only the selected topics.
    pub(super) backup: Backup,
    pub(super) listing: Listing,
}

impl Source {
    /// `own` are the ids of this cluster's topics, including deleted ones whose objects it is about to delete.
    pub(super) async fn find(
        store: &Store,
        options: &RestoreOptions,
        own: &BTreeSet<TopicId>,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let mut prefix = options.from.clone().unwrap_or_else(|| store.layout.key_prefix.clone());
        if prefix.starts_with('/') || prefix.contains("//") {
            let hint = "For s3://BUCKET/production, use --from production. The bucket must be the one in the file.";
            return Err(Failure::usage("--from takes a path inside the bucket").with_hint(hint));
        }

        let mut listing = Listing::default();
        let listed_prefix = prefix.clone();
        listing.add(store, &prefix).await?;
        let Listing { manifests, others: keys } = &listing;

        // As in ottla.tier.url, the slash after a prefix is optional.
        if keys.iter().chain(manifests.keys()).any(|key| key.starts_with(&format!("{prefix}/"))) {
            prefix.push('/');
        }

        let backups = keys.iter().filter_map(|key| Some((Backup::parse_key(&prefix, key)?, key)));
        let (own_backups, backups): (Vec<_>, Vec<_>) =
            backups.partition(|(id, _)| own.contains(id));
        let mut backup = choose_backup(store, &backups, options.backup.as_deref()).await?;
        if let Some(backup) = &mut backup {
            for (name, topic) in &mut backup.topics {
                rebase(name, topic, &prefix);
            }
        }

        let others = directories_without_backup(manifests, backup.as_ref(), &prefix, own);
        if backup.is_none() && others.is_empty() {
            let hint = if own_backups.is_empty() {
                "Check the bucket in the file, and give the path of the other cluster's ottla.tier.url with --from."
            } else {
                "This prefix belongs to the cluster that you are connected to, whose deleted topics cannot be restored. Select the new cluster with -b, or another prefix with --from."
            };
            let text =
                format!("the bucket has nothing of another cluster under the prefix {prefix:?}");
            return Err(Failure::new(Exit::NotFound, text).with_hint(hint));
        }

        let backup = select_topics(backup, &others, &prefix, manifests, &options.topics, reporter)?;
        reject_own_objects(&backup, own)?;

        let mut source = Self { backup, listing };
        source.complete(store, &listed_prefix, options, reporter).await?;
        Ok(source)
    }

    /// Lists the directories that do not start with `listed`, and adapts the topics to their objects.
    async fn complete(
        &mut self,
        store: &Store,
        listed: &str,
        options: &RestoreOptions,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let topics = &mut self.backup.topics;
        let untiered = topics
            .extract_if(.., |_, topic| options.read_only && topic.directories.is_empty())
            .last();
        if let Some((name, _)) = untiered
            && !options.topics.is_empty()
        {
            return Err(Failure::usage(format!(
                "topic {name} is not tiered, so it cannot be a read-only topic"
            )));
        }

        for topic in topics.values_mut() {
            for (at, directory) in topic.directories.iter().enumerate() {
                if !directory.starts_with(listed) {
                    self.listing.add(store, &format!("{directory}/")).await?;
                }

                let is_newest = at + 1 == topic.directories.len();
                let last_partition =
                    self.listing.manifests.get(directory).and_then(|it| it.keys().last());
                match last_partition {
                    // Partitions may have been added after the backup.
                    Some(last) if is_newest => topic.partitions = topic.partitions.max(last.0 + 1),
                    None if !is_newest => reporter.warn(&format!(
                        "{directory} had the oldest segments of a topic, but has none now"
                    )),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// The objects of a topic that were not listed although their segment's manifest was.
    pub(super) fn missing_objects(&self, topic: &str) -> impl Iterator<Item = String> {
        let directories = self.backup.topics.get(topic).into_iter().flat_map(|it| &it.directories);
        let manifests = directories
            .filter_map(|it| self.listing.manifests.get(it))
            .flat_map(BTreeMap::values)
            .flatten();
        let stems = manifests.filter_map(|key| Some(key.rsplit_once('.')?.0));
        stems
            .flat_map(|stem| [format!("{stem}.log"), format!("{stem}.indexes")])
            .filter(|key| !self.listing.others.contains(key))
    }
}

/// Adapts a topic's directories if its cluster's objects were copied to the prefix at which the backup was found.
fn rebase(name: &str, topic: &mut TopicBackup, prefix: &str) {
    let own = topic.directories.last().and_then(|it| split_directory(it)?.0.strip_suffix(name));
    let Some(original) = own.map(str::to_owned) else { return };
    for directory in &mut topic.directories {
        if let Some(rest) = directory.strip_prefix(&original) {
            *directory = format!("{prefix}{rest}");
        }
    }
}

/// The directories of other clusters' topics that the backup does not know, each after its topic's name.
fn directories_without_backup<'a>(
    manifests: &'a Manifests,
    backup: Option<&Backup>,
    prefix: &str,
    own: &BTreeSet<TopicId>,
) -> Vec<(&'a str, &'a str)> {
    let topics = backup.iter().flat_map(|backup| backup.topics.values());
    let known: BTreeSet<_> = topics.flat_map(|topic| &topic.directories).collect();

    let mut found = Vec::new();
    for directory in manifests.keys().filter(|directory| !known.contains(directory)) {
        let Some((name, id)) = directory.strip_prefix(prefix).and_then(split_directory) else {
            continue;
        };
        if TopicName::parse(name).is_ok() && name != METADATA_TOPIC && !own.contains(&id) {
            found.push((name, directory.as_str()));
        }
    }
    found
}

/// A read-only topic in the other cluster may refer to this cluster's objects.
fn reject_own_objects(backup: &Backup, own: &BTreeSet<TopicId>) -> Result<(), Failure> {
    let is_own =
        |directory: &String| split_directory(directory).is_some_and(|(_, id)| own.contains(&id));

    for (name, topic) in &backup.topics {
        if topic.directories.iter().any(is_own) {
            let text = format!("topic {name} in the backup refers to this cluster's own objects");
            let hint = "A cluster deletes the objects of its deleted topics, so those cannot be restored. Name only the other topics.";
            return Err(Failure::new(Exit::Conflict, text).with_hint(hint));
        }
    }
    Ok(())
}

async fn choose_backup(
    store: &Store,
    backups: &[(TopicId, &String)],
    wanted: Option<&str>,
) -> Result<Option<Backup>, Failure> {
    let is_wanted = |id: &TopicId| wanted == Some(&id.to_string());
    let has_wanted = backups.iter().any(|(id, _)| is_wanted(id));

    // Without a match, all backups are read, so that the error can list them.
    let mut found = Vec::new();
    for (id, key) in backups.iter().filter(|(id, _)| !has_wanted || is_wanted(id)) {
        let object = store.bucket.get(key, None).await.map_err(|error| store_failure(&error))?;
        found.push((id, key, Backup::decode(&object)));
    }

    let is_wanted_missing = wanted.is_some() && !has_wanted;
    if found.len() <= 1 && !is_wanted_missing {
        let Some((_, key, backup)) = found.pop() else { return Ok(None) };
        let hint = "Bring back an earlier version of the object, or move it away to restore only the records.";
        return backup.map(Some).map_err(|reason| {
            Failure::new(Exit::Failed, format!("cannot read the backup {key}: {reason}"))
                .with_hint(hint)
        });
    }

    let choices = found.iter().map(|(id, _, backup)| match backup {
        Ok(it) => format!(
            "--backup {id} for cluster {}, last changed at {}",
            it.cluster_id,
            format_time(it.time_ms)
        ),
        Err(reason) => format!("--backup {id}, but {reason}"),
    });
    let failure = match wanted {
        Some(id) => Failure::new(
            Exit::NotFound,
            format!("no other cluster has a backup with the id {id} under this prefix"),
        ),
        None => Failure::usage("several clusters have a backup under this prefix"),
    };
    Err(if found.is_empty() {
        failure
    } else {
        failure.with_hint(format!("Use {}.", choices.collect::<Vec<_>>().join("; or ")))
    })
}

/// `others` are the topic directories that the backup does not know, each with its topic's name.
fn select_topics(
    backup: Option<Backup>,
    others: &[(&str, &str)],
    prefix: &str,
    manifests: &Manifests,
    names: &[String],
    reporter: &dyn Reporter,
) -> Result<Backup, Failure> {
    let short_name =
        |directory: &str| directory.strip_prefix(prefix).unwrap_or(directory).to_owned();
    let names = match (&backup, names) {
        (Some(backup), []) => {
            if !others.is_empty() {
                let directories: Vec<_> =
                    others.iter().map(|(_, directory)| short_name(directory)).collect();
                reporter.warn(&format!(
                    "not in the backup, and restored only if you name them: {}",
                    directories.join(",")
                ));
            }
            return Ok(backup.clone());
        }
        (None, []) => others.iter().map(|(name, _)| (*name).to_owned()).collect(),
        (_, names) => names.iter().cloned().collect::<BTreeSet<_>>(),
    };

    let mut backup = backup.unwrap_or_default();
    let saved = std::mem::take(&mut backup.topics);
    for name in names {
        let matching: Vec<_> = others
            .iter()
            .filter(|(topic, directory)| *topic == name || short_name(directory) == name)
            .collect();
        let (name, topic) = match (saved.get(&name), matching.as_slice()) {
            (Some(topic), _) => (name, topic.clone()),
            (None, [(topic, directory)]) => {
                reporter.warn(&format!("{topic} is in no backup, so it gets unlimited retention and only the partitions that have segments"));
                // These offsets are of another topic with the same name.
                backup.groups.values_mut().for_each(|group| _ = group.offsets.remove(*topic));
                ((*topic).to_owned(), topic_without_backup(directory, manifests))
            }
            (None, []) => {
                let known = saved.keys().map(String::as_str).chain(others.iter().map(|it| it.0));
                return Err(unknown_topic(&name, known, prefix));
            }
            (None, several) => {
                let directories: Vec<_> =
                    several.iter().map(|(_, directory)| short_name(directory)).collect();
                return Err(ambiguous_topic(&name, &directories));
            }
        };
        backup.topics.insert(name, topic);
    }
    Ok(backup)
}

fn unknown_topic<'a>(name: &str, known: impl Iterator<Item = &'a str>, prefix: &str) -> Failure {
    let hint = match ottla_config::nearest(name, known) {
        Some(nearest) => format!("Did you mean {nearest}?"),
        None => "Without topic names, --dry-run shows what the bucket has.".to_owned(),
    };
    let message =
        format!("topic {name} is neither in the backup nor in the bucket under {prefix:?}");
    Failure::new(Exit::NotFound, message).with_hint(hint)
}

fn ambiguous_topic(name: &str, directories: &[String]) -> Failure {
    let hint = format!("Name one of their directories instead: {}.", directories.join(","));
    Failure::usage(format!("the bucket has several topics with the name {name}")).with_hint(hint)
}

fn topic_without_backup(directory: &str, manifests: &Manifests) -> TopicBackup {
    let mut topic = TopicBackup::default();
    topic.partitions =
        manifests.get(directory).and_then(|it| it.keys().last()).map_or(1, |last| last.0 + 1);
    let configs =
        [("remote.storage.enable", "true"), ("retention.ms", "-1"), ("retention.bytes", "-1")];
    topic.configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    topic.directories = vec![directory.to_owned()];
    topic
}
