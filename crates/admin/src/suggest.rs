//! "Did you mean": suggests existing names that are similar to an unknown one.

use ottla_client::Client;
use ottla_types::ErrorCode;

use crate::Failure;

/// Adds a "Did you mean" hint to `failure`, naming the existing topic that is most similar to `unknown`.
pub async fn with_topic_suggestion(client: &Client, unknown: &str, failure: Failure) -> Failure {
    let Ok(metadata) = client.metadata(None, false).await else { return failure };
    let names = metadata.topics.iter().map(|topic| topic.name.as_str());
    with_suggestion(unknown, names, failure)
}

/// Suggests the most similar of `names` in the failure's hint.
pub fn with_suggestion<'a>(
    unknown: &str,
    names: impl Iterator<Item = &'a str>,
    failure: Failure,
) -> Failure {
    match ottla_config::nearest(unknown, names) {
        // The name exists, so the failure is about something else, such as a partition.
        Some(similar) if similar == unknown => failure,
        Some(similar) => {
            let rest = failure.hint.as_deref().map(|hint| format!(" {hint}")).unwrap_or_default();
            failure.with_hint(format!("Did you mean {similar}?{rest}"))
        }
        None => failure,
    }
}

/// Whether the error code means that a topic, partition or group does not exist.
pub fn is_missing(code: Option<ErrorCode>) -> bool {
    matches!(code, Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::GroupIdNotFound))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Exit;

    #[test]
    fn suggestion_precedes_existing_hint() {
        let failure =
            || Failure::new(Exit::NotFound, "topic ordres: unknown").with_hint("List them.");
        let hint = |names: &[&str]| {
            with_suggestion("ordres", names.iter().copied(), failure()).hint.unwrap()
        };
        assert_eq!(hint(&["orders", "payments"]), "Did you mean orders? List them.");
        assert_eq!(hint(&["payments"]), "List them.");
        assert_eq!(hint(&["ordres", "orders"]), "List them.");
    }
}
