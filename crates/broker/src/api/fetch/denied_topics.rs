//! The topics in a fetch that the client is not authorized to read.
//!
//! Topics are authorized when the request arrives and again after it has waited, not per partition or per read.

use std::collections::HashMap;

use ottla_node_context::NodeContext;
use ottla_partitions::TopicKey;
use ottla_types::ErrorCode;

use crate::fetch_session::FetchTarget;
use crate::request::RequestContext;

/// The topics that a client is not authorized to read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DeniedTopics {
    /// The client may read every requested partition.
    Nothing,
    /// The client claims to be a follower but lacks the ClusterAction permission on the cluster.
    All,
    /// The client may not read these topics; each has its error code.
    Topics(HashMap<TopicKey, ErrorCode>),
}

impl DeniedTopics {
    /// Authorizes the topics of a request.
    pub(super) fn authorize(
        node: &NodeContext,
        ctx: &RequestContext,
        is_replica: bool,
        targets: &[FetchTarget],
    ) -> Self {
        if !ctx.permissions.has_authorizer() {
            return Self::Nothing;
        }
        if is_replica {
            return if ctx.check_cluster().is_ok() { Self::Nothing } else { Self::All };
        }
        let decision = |topic: &TopicKey| match topic {
            TopicKey::Id(id) => ctx.check_topic_by_id_or_name(node, Some(*id), ""),
            TopicKey::Name(name) => ctx.check_topic(name),
        };
        Self::from_targets(targets, decision)
    }

    fn from_targets(
        targets: &[FetchTarget],
        decision: impl Fn(&TopicKey) -> Result<(), ErrorCode>,
    ) -> Self {
        let mut decisions = HashMap::new();
        for FetchTarget { key: (topic, _), .. } in targets {
            decisions.entry(topic).or_insert_with(|| decision(topic));
        }
        let denied = |(topic, decision): (&TopicKey, Result<(), ErrorCode>)| {
            Some((topic.clone(), decision.err()?))
        };
        let denied: HashMap<_, _> = decisions.into_iter().filter_map(denied).collect();
        if denied.is_empty() { Self::Nothing } else { Self::Topics(denied) }
    }

    /// Checks that the client may read this topic.
    pub(super) fn check(&self, topic: &TopicKey) -> Result<(), ErrorCode> {
        match self {
            Self::Nothing => Ok(()),
            // As in Kafka, a follower gets a topic error even though the missing permission is on the cluster.
            Self::All => Err(ErrorCode::TopicAuthorizationFailed),
            Self::Topics(denied) => denied.get(topic).map_or(Ok(()), |code| Err(*code)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::fetch_session::FetchParams;

    #[test]
    fn each_topic_is_authorized_once() {
        let params = FetchParams {
            current_leader_epoch: -1,
            fetch_offset: 0,
            last_fetched_epoch: -1,
            log_start_offset: -1,
            max_bytes: 1,
        };
        let topic = |name: &str| TopicKey::Name(name.into());
        let target = |name, partition| FetchTarget { key: (topic(name), partition), params };
        let targets = [target("a", 0), target("b", 0), target("a", 1), target("b", 1)];
        let calls = Cell::new(0);
        let only_a = |key: &TopicKey| {
            calls.set(calls.get() + 1);
            if *key == topic("a") { Ok(()) } else { Err(ErrorCode::TopicAuthorizationFailed) }
        };
        let denied = DeniedTopics::from_targets(&targets, only_a);
        assert_eq!(calls.get(), 2);
        assert_eq!(denied.check(&topic("a")), Ok(()));
        assert_eq!(denied.check(&topic("b")), Err(ErrorCode::TopicAuthorizationFailed));
        assert_eq!(DeniedTopics::from_targets(&targets, |_| Ok(())), DeniedTopics::Nothing);
    }
}
