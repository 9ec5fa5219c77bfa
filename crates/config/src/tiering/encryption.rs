//! The plugin's `encryption.*` keys.

use std::collections::BTreeMap;

use super::plugin_keys::PluginKeys;

const ENABLED: &str = "encryption.enabled";
const ACTIVE: &str = "encryption.key.pair.id";
const PAIRS: &str = "encryption.key.pairs";

/// The RSA key pairs that protect the segments' data keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EncryptionConfig {
    /// The id of the pair for new segments.
    pub active: String,
    /// The paths of each pair's public and private key, by id.
    pub pairs: BTreeMap<String, [String; 2]>,
}

impl EncryptionConfig {
    pub(super) fn read(keys: &mut PluginKeys<'_>) -> Option<Self> {
        // A misspelt switch must not leave the segments unencrypted.
        if !keys.is_set(ENABLED)
            && [ACTIVE, PAIRS, "encryption.enable"].iter().any(|name| keys.is_set(name))
        {
            keys.violate(ENABLED, "must be set to true or false if other encryption keys are set");
        }
        if keys.flag(ENABLED) != Some(true) {
            return None;
        }

        let active = keys.required(ACTIVE);
        let ids = crate::value::split_list(&keys.required(PAIRS));
        if ids.iter().any(|id| id.contains(':')) {
            keys.reject(PAIRS, "an id must not contain a colon");
        }
        if !active.is_empty() && !ids.contains(&active) {
            keys.reject(ACTIVE, &format!("it is not in {}", keys.full_name(PAIRS)));
        }

        let mut file = |id: &str, kind| {
            let name = format!("{PAIRS}.{id}.{kind}.key.file");
            keys.check_path(&name);
            keys.required(&name)
        };
        let mut files = |id: &str| ["public", "private"].map(|kind| file(id, kind));
        Some(Self { active, pairs: ids.iter().map(|id| (id.clone(), files(id))).collect() })
    }
}
