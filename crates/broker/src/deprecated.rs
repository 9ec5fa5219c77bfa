//! Deprecated names from earlier releases, kept so that existing programs still compile. [`crate::storage`] exports them.

use ottla_config::BrokerConfig;
use ottla_log::MetaProperties;

use crate::storage::read_meta_properties;

/// The former name of [`read_meta_properties`].
#[deprecated(since = "0.1.2", note = "use `read_meta_properties`")]
pub fn look(config: &BrokerConfig) -> Vec<(String, Result<Option<MetaProperties>, String>)> {
    read_meta_properties(config)
}
