//! Finds what the bucket has of another cluster: its backup or, if it left none, the directories of its topics.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::Admin;
use ottla_tier::{
    Backup, METADATA_TOPIC, ManifestKey, ObjectStore as _, TopicBackup, split_directory,
    superseded_manifest,
};
use ottla_types::{PartitionIndex, TopicId, TopicName};

use super::RestoreOptions;
use super::schemas::SchemasSource;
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
    pub(super) schemas: SchemasSource,
}

/// The directory of a topic in the bucket.
struct TopicDirectory<'a> {
    topic: &'a str,
    path: &'a str,
}

impl<'a> TopicDirectory<'a> {
    /// The name by which a user selects this directory.
    fn short_name(&self, prefix: &str) -> &'a str {
        self.path.strip_prefix(prefix).unwrap_or(self.path)
    }
}

impl Source {
    /// `own` are the ids of this cluster's topics, including deleted ones whose objects it is about to delete.
    pub(super) async fn find(
        admin: &Admin,
        store: &Store,
        options: &RestoreOptions,
        mut own: BTreeSet<TopicId>,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let requested_prefix = options.from.as_ref().unwrap_or(&store.layout.key_prefix);
        if requested_prefix.starts_with('/') || requested_prefix.contains("//") {
            let hint = "For s3://BUCKET/production, use --from production. The bucket must be the one in the file.";
            return Err(Failure::usage("--from takes a path inside the bucket").with_hint(hint));
        }

        let mut listing = Listing::default();
        listing.add(store, requested_prefix).await?;
        let Listing { manifests, others: keys } = &listing;

        // The listing can have objects of topics that are newer than `own`. For example, a cluster that has just started
        // creates its metadata topic, and writes a backup with that topic's id.
        let topics = admin.client().metadata(None, false).await?.topics;
        own.extend(topics.iter().map(|topic| TopicId(topic.id)));

        // As in ottla.tier.url, the slash after a prefix is optional.
        let with_slash = format!("{requested_prefix}/");
        let is_directory =
            keys.iter().chain(manifests.keys()).any(|key| key.starts_with(&with_slash));
        let prefix = if is_directory { with_slash } else { requested_prefix.clone() };

        let backups = keys.iter().filter_map(|key| Some((Backup::parse_key(&prefix, key)?, key)));
        let (own_backups, backups): (Vec<_>, Vec<_>) =
            backups.partition(|(id, _)| own.contains(id));
        let chosen = choose_backup(store, &backups, options.backup.as_deref()).await?;
        let schemas = chosen.as_ref().map(|(id, it)| SchemasSource::find(*id, it, &prefix, keys));

        let mut backup = chosen.map(|(_, backup)| backup);
        if let Some(backup) = &mut backup {
            for (name, topic) in &mut backup.topics {
                rebase(name, topic, &prefix);
            }
        }

        let not_in_backup = directories_without_backup(manifests, backup.as_ref(), &prefix, &own);
        if backup.is_none() && not_in_backup.is_empty() {
            let hint = if own_backups.is_empty() {
                "Check the bucket in the file, and give the path of the other cluster's ottla.tier.url with --from."
            } else {
                "This prefix belongs to the cluster that you are connected to, whose deleted topics cannot be restored. Select the new cluster with -b, or another prefix with --from."
            };
            let text =
                format!("the bucket has nothing of another cluster under the prefix {prefix:?}");
            return Err(Failure::new(Exit::NotFound, text).with_hint(hint));
        }

        let backup =
            select_topics(backup, &not_in_backup, &prefix, manifests, &options.topics, reporter)?;
        reject_own_objects(&backup, &own)?;

        let mut source = Self { backup, listing, schemas: schemas.unwrap_or_default() };
        source.complete(store, requested_prefix, options, reporter).await?;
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
        if options.read_only {
            remove_untiered(topics, options)?;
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

/// Removes the topics that cannot be read-only because they have no objects. Fails if the user has named one.
fn remove_untiered(
    topics: &mut BTreeMap<String, TopicBackup>,
    options: &RestoreOptions,
) -> Result<(), Failure> {
    let are_named = !options.topics.is_empty();
    let untiered = topics.iter().rfind(|(_, topic)| topic.directories.is_empty());
    if are_named && let Some((name, _)) = untiered {
        let text = format!("topic {name} is not tiered, so it cannot be a read-only topic");
        return Err(Failure::usage(text));
    }

    topics.retain(|_, topic| !topic.directories.is_empty());
    Ok(())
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

/// The directories of other clusters' topics that the backup does not know.
fn directories_without_backup<'a>(
    manifests: &'a Manifests,
    backup: Option<&Backup>,
    prefix: &str,
    own: &BTreeSet<TopicId>,
) -> Vec<TopicDirectory<'a>> {
    let topics = backup.iter().flat_map(|backup| backup.topics.values());
    let known: BTreeSet<_> = topics.flat_map(|topic| &topic.directories).collect();

    let mut found = Vec::new();
    for directory in manifests.keys().filter(|directory| !known.contains(directory)) {
        let Some((name, id)) = directory.strip_prefix(prefix).and_then(split_directory) else {
            continue;
        };
        if TopicName::parse(name).is_ok() && name != METADATA_TOPIC && !own.contains(&id) {
            found.push(TopicDirectory { topic: name, path: directory });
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

/// Reads the backup with the id `wanted` or, without an id, the only one. `backups` are ids with their object keys.
async fn choose_backup(
    store: &Store,
    backups: &[(TopicId, &String)],
    wanted: Option<&str>,
) -> Result<Option<(TopicId, Backup)>, Failure> {
    let is_wanted = |id: &TopicId| wanted.is_none_or(|wanted| wanted == id.to_string());
    let matching: Vec<_> = backups.iter().copied().filter(|(id, _)| is_wanted(id)).collect();
    if let [(id, key)] = matching.as_slice() {
        return Ok(Some((*id, read_backup(store, key).await?)));
    }

    let failure = match wanted {
        None if backups.is_empty() => return Ok(None),
        None => Failure::usage("several clusters have a backup under this prefix"),
        Some(id) => Failure::new(
            Exit::NotFound,
            format!("no other cluster has a backup with the id {id} under this prefix"),
        ),
    };

    let offered = if matching.is_empty() { backups } else { &matching };
    let choices = describe_choices(store, offered).await?;
    if choices.is_empty() {
        return Err(failure);
    }
    Err(failure.with_hint(format!("Use {}.", choices.join("; or "))))
}

async fn read_backup(store: &Store, key: &str) -> Result<Backup, Failure> {
    let object = store.bucket.get(key, None).await.map_err(|error| store_failure(&error))?;

    let hint =
        "Bring back an earlier version of the object, or move it away to restore only the records.";
    Backup::decode(&object).map_err(|reason| {
        Failure::new(Exit::Failed, format!("cannot read the backup {key}: {reason}"))
            .with_hint(hint)
    })
}

/// The `--backup` option for each of `backups`, with what it would select.
async fn describe_choices(
    store: &Store,
    backups: &[(TopicId, &String)],
) -> Result<Vec<String>, Failure> {
    let mut choices = Vec::new();
    for (id, key) in backups {
        let object = store.bucket.get(key, None).await.map_err(|error| store_failure(&error))?;
        choices.push(match Backup::decode(&object) {
            Ok(backup) => format!(
                "--backup {id} for cluster {}, last changed at {}",
                backup.cluster_id,
                format_time(backup.time_ms)
            ),
            Err(reason) => format!("--backup {id}, but {reason}"),
        });
    }
    Ok(choices)
}

/// Returns a backup that has exactly the topics to restore: those in `names`, or else all in `backup`, or else all in
/// the bucket.
fn select_topics(
    backup: Option<Backup>,
    not_in_backup: &[TopicDirectory<'_>],
    prefix: &str,
    manifests: &Manifests,
    names: &[String],
    reporter: &dyn Reporter,
) -> Result<Backup, Failure> {
    if names.is_empty()
        && let Some(backup) = backup
    {
        warn_of_omitted_directories(not_in_backup, prefix, reporter);
        return Ok(backup);
    }

    let names: BTreeSet<&str> = if names.is_empty() {
        not_in_backup.iter().map(|directory| directory.topic).collect()
    } else {
        names.iter().map(String::as_str).collect()
    };

    let mut selected = backup.unwrap_or_default();
    let saved_topics = std::mem::take(&mut selected.topics);
    for name in names {
        if let Some(saved) = saved_topics.get(name) {
            selected.topics.insert(name.to_owned(), saved.clone());
            continue;
        }

        let Some(&TopicDirectory { topic, path }) = find_directory(not_in_backup, prefix, name)?
        else {
            let saved_names = saved_topics.keys().map(String::as_str);
            let known = saved_names.chain(not_in_backup.iter().map(|directory| directory.topic));
            return Err(unknown_topic(name, known, prefix));
        };
        reporter.warn(&format!("{topic} is in no backup, so it gets unlimited retention and only the partitions that have segments"));

        // These offsets are of another topic with the same name.
        for group in selected.groups.values_mut() {
            group.offsets.remove(topic);
        }
        selected.topics.insert(topic.to_owned(), topic_without_backup(path, manifests));
    }
    Ok(selected)
}

fn warn_of_omitted_directories(
    directories: &[TopicDirectory<'_>],
    prefix: &str,
    reporter: &dyn Reporter,
) {
    if directories.is_empty() {
        return;
    }

    let names: Vec<_> = directories.iter().map(|directory| directory.short_name(prefix)).collect();
    reporter.warn(&format!(
        "not in the backup, and restored only if you name them: {}",
        names.join(",")
    ));
}

/// Finds a directory by its own name or by its topic's. Fails if several match.
fn find_directory<'a>(
    directories: &'a [TopicDirectory<'a>],
    prefix: &str,
    name: &str,
) -> Result<Option<&'a TopicDirectory<'a>>, Failure> {
    let matching: Vec<_> =
        directories.iter().filter(|it| it.topic == name || it.short_name(prefix) == name).collect();
    if matching.len() > 1 {
        let choices: Vec<_> = matching.iter().map(|it| it.short_name(prefix)).collect();
        return Err(ambiguous_topic(name, &choices));
    }
    Ok(matching.first().copied())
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

fn ambiguous_topic(name: &str, directories: &[&str]) -> Failure {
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
