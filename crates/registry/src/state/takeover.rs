//! What prevents taking a topic over from another registry, and what another registry would misread in it.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use ottla_serdes::SchemaType;

use super::State;
use crate::record::EntryKind;
use crate::{StoredSchema, UnreadableRecord, names};

/// Records that are not part of the served state, by the bytes of their keys.
#[derive(Clone, Default)]
pub(super) struct Anomalies {
    unreadable: OrdMap<Arc<[u8]>, UnreadableRecord>,
    associations: OrdSet<Arc<[u8]>>,
    /// Redpanda's records whose `seq` is not their offset.
    lost_races: OrdSet<Arc<[u8]>>,
    won_races: usize,
}

impl State {
    /// The reasons why Ottla must not become the writer of this topic. Takes time linear in the state's size.
    pub fn takeover_obstacles(&self) -> Vec<String> {
        let mut obstacles = self.anomalies.obstacles();

        if let Some((key, value)) = self.conflicts.get_min()
            && let EntryKind::Version(version) = key.kind
        {
            obstacles.push(format!(
                "versions whose id already names another schema: {}, such as version {version} of \
                 subject {:?} with id {}; delete them permanently",
                self.conflicts.len(),
                key.scope,
                value.id
            ));
        }

        obstacles.extend(self.report_schemas(
            "schemas with encrypted metadata, which Ottla cannot decrypt",
            &|it| it.content.contract.is_encrypted(),
        ));

        let mut configs = self.configs.iter();
        obstacles.extend(configs.find_map(|(scope, stored)| {
            let setting = stored.config.unsupported_setting()?;
            let scope = names::describe(scope);
            Some(format!(
                "the config of {scope} has {setting}, which Ottla does not enforce; unset it"
            ))
        }));
        obstacles
    }

    /// What another registry would misread in this topic. Takes time linear in the state's size.
    pub fn handback_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();

        warnings.extend(self.report_schemas(
            "schemas in named contexts, which Karapace serves under the ids of the default context",
            &|it| !it.context.is_empty(),
        ));
        warnings.extend(self.report_schemas(
            "schemas with metadata or rule sets, which Karapace drops and Redpanda may reject",
            &|it| it.content.contract.metadata.is_some() || it.content.contract.rule_set.is_some(),
        ));
        warnings.extend(self.report_schemas(
            "JSON schemas with references, which Karapace and Redpanda do not resolve",
            &|it| it.schema_type() == Some(SchemaType::Json) && !it.content.references.is_empty(),
        ));
        warnings.extend(self.report_schemas(
            "Protobuf schemas with an edition, which Confluent cannot parse",
            &|it| it.schema_type() == Some(SchemaType::Protobuf) && declares_edition(it.text()),
        ));
        warnings.extend(self.report_schemas(
            "references from a named context to the default one, which Confluent cannot resolve",
            &references_default_context,
        ));

        warnings.extend(self.setting_warnings());
        if !self.anomalies.lost_races.is_empty() {
            warnings.push(format!(
                "records that Redpanda discarded, but Confluent and Karapace would apply: {}",
                self.anomalies.lost_races.len()
            ));
        }
        warnings
    }

    fn setting_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();

        let extended = self.configs.iter().find(|(_, stored)| {
            stored.config.level().is_none() || stored.config.to_object().len() > 1
        });
        if let Some((scope, _)) = extended {
            warnings.push(format!(
                "configs other than a compatibility level, which Karapace and Redpanda may ignore or \
                 reject, such as that of {}",
                names::describe(scope)
            ));
        }

        if let Some((scope, _)) = self.modes.get_min() {
            let scope = names::describe(scope);
            warnings.push(format!("modes, which Karapace ignores, such as that of {scope}"));
        }

        let has_deleted_id = self.contexts.values().any(|context| {
            context.highest_id > context.schemas.get_max().map(|it| it.0).unwrap_or_default()
        });
        if has_deleted_id {
            warnings.push(
                "the highest id is reserved or was deleted permanently, and other registries issue it again after \
                 compaction; register a new schema first"
                    .to_owned(),
            );
        }
        warnings
    }

    fn report_schemas(
        &self,
        what: &str,
        matches: &dyn Fn(&StoredSchema) -> bool,
    ) -> Option<String> {
        let schemas = self.contexts.values().flat_map(|it| it.schemas.values());
        let mut found = schemas.filter(|it| matches(it));

        let first = found.next()?;
        let subject = &self.uses(first).next()?.subject;
        let count = found.count() + 1;
        Some(format!("{what}: {count}, such as id {} of subject {subject:?}", first.id))
    }
}

impl Anomalies {
    pub(super) fn unreadable_records(&self) -> usize {
        self.unreadable.len()
    }

    pub(super) fn add_unreadable(&mut self, key: &[u8], error: UnreadableRecord) {
        self.unreadable.insert(key.into(), error);
    }

    pub(super) fn forget_unreadable(&mut self, key: &[u8]) {
        self.unreadable.remove(key);
    }

    pub(super) fn set_association(&mut self, key: &[u8], is_live: bool) {
        if is_live {
            self.associations.insert(key.into());
        } else {
            self.associations.remove(key);
        }
    }

    pub(super) fn add_sequenced(&mut self, key: &[u8], is_winner: bool) {
        if is_winner {
            self.won_races += 1;
        } else {
            self.lost_races.insert(key.into());
        }
    }

    pub(super) fn forget_lost_race(&mut self, key: &[u8]) {
        self.lost_races.remove(key);
    }

    fn obstacles(&self) -> Vec<String> {
        let mut obstacles = Vec::new();

        if let Some(first) = self.unreadable.values().min_by_key(|it| it.offset) {
            obstacles.push(format!(
                "unreadable records: {}; {first}; produce a tombstone for each key to discard them",
                self.unreadable.len()
            ));
        }

        if !self.associations.is_empty() {
            obstacles.push(format!(
                "associations, without which clients would switch to other subjects: {}; delete them",
                self.associations.len()
            ));
        }

        if self.lost_races.len() > self.won_races {
            obstacles.push(
                "most of Redpanda's records are not at the offset in their key, so the topic was \
                 copied without its offsets; import the schemas over HTTP instead"
                    .to_owned(),
            );
        }
        obstacles
    }
}

/// The edition is the first statement of a Protobuf file. Only an imported text can have comments before it.
fn declares_edition(mut text: &str) -> bool {
    loop {
        text = text.trim_start();

        let comment = if let Some(rest) = text.strip_prefix("//") {
            rest.split_once('\n')
        } else if let Some(rest) = text.strip_prefix("/*") {
            rest.split_once("*/")
        } else {
            return text.starts_with("edition");
        };
        text = comment.map_or("", |(_, rest)| rest);
    }
}

fn references_default_context(schema: &StoredSchema) -> bool {
    !schema.context.is_empty()
        && schema.content.references.iter().any(|reference| {
            names::context_of(&names::qualify(&schema.context, &reference.subject)).is_empty()
        })
}
