//! Errors from applying a record to an image.
//!
//! The records in the log are committed, so each of these errors indicates a bug or a log that this version does not
//! understand; the caller must stop.

use ottla_types::{NodeId, PartitionIndex, TopicId};

use crate::features::UnsupportedLevel;

/// Why a record cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError {
    /// A field has an invalid value.
    #[error("{record}: invalid value in field {field}")]
    BadField {
        /// Record type.
        record: &'static str,
        /// Field.
        field: &'static str,
    },
    /// There is no topic with this id.
    #[error("{record}: no topic with id {id}")]
    NoTopic {
        /// Record type.
        record: &'static str,
        /// The topic.
        id: TopicId,
    },
    /// There is no topic with this name.
    #[error("{record}: no topic named {name}")]
    NoTopicNamed {
        /// Record type.
        record: &'static str,
        /// The topic.
        name: String,
    },
    /// A topic with this name already exists.
    #[error("Topic: a topic named {name} already exists")]
    TopicExists {
        /// The topic.
        name: String,
    },
    /// The partition does not exist.
    #[error("PartitionChange: topic {id} has no partition {partition}")]
    NoPartition {
        /// The topic.
        id: TopicId,
        /// The partition.
        partition: PartitionIndex,
    },
    /// The broker does not exist, or has a different epoch.
    #[error("{record}: broker {id} is not registered with the record's broker epoch")]
    NoBroker {
        /// Record type.
        record: &'static str,
        /// The broker.
        id: NodeId,
    },
    /// The controller is not registered.
    #[error("UnregisterController: no controller {id}")]
    NoController {
        /// The controller.
        id: NodeId,
    },
    /// A metadata transaction begins while another one is open.
    #[error("BeginTransaction: a transaction is already open")]
    TransactionOpen,
    /// A metadata transaction ends, but none is open.
    #[error("{record}: no transaction is open")]
    NoTransaction {
        /// Record type.
        record: &'static str,
    },
    /// The cluster has a feature level that this release does not support.
    #[error(transparent)]
    Level(#[from] UnsupportedLevel),
}
