//! Finds the topics that reject writes because they import remote segments, as during `ottla tier restore`.

use ottla_client::{Admin, ClusterMetadata};
use ottla_config::TopicTieringConfig;

use super::{Report, Verdict};
use crate::text::abbreviate_list;
use crate::topics::topics_with_config;

const CHECK: &str = "read-only topics";

pub(super) async fn check(admin: &Admin, metadata: &ClusterMetadata, report: &mut Report) {
    if metadata.topics.iter().all(|it| it.name != ottla_tier::METADATA_TOPIC) {
        return;
    }

    let keys = [TopicTieringConfig::SOURCE];
    match topics_with_config(admin, &metadata.topics, &keys, |value| !value.is_empty()).await {
        Ok(topics) if topics.is_empty() => {}
        Ok(topics) => report.add_with_advice(
            CHECK,
            Verdict::Warning,
            format!("these topics reject writes: {}", abbreviate_list(&Vec::from_iter(topics))),
            "That is intended after `ottla tier restore --read-only`. If a restore was interrupted, repeat it.",
        ),
        Err(failure) => {
            report.add(CHECK, Verdict::Skipped, format!("unknown: {failure}"));
        }
    }
}
