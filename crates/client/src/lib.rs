//! Kafka client: connections, admin calls, producer and consumer.
//!
//! [`Client`] discovers a cluster through a bootstrap address, and keeps one [`Connection`] to each broker, with the
//! negotiated API versions. [`Admin`] provides the admin calls, [`Producer`] and [`Consumer`] write and read records,
//! [`GroupConsumer`] reads as a member of a consumer group, and [`ShareConsumer`] as a member of a share group.
//!
//! Errors contain the request, the cause and a hint; see [`ClientError`].

#![doc = include_str!("../README.md")]

mod aborted_transactions;
mod admin;
mod api;
mod client;
mod connect;
mod connection;
mod consumer;
mod coordinator;
mod deprecated;
mod error;
mod group;
mod login;
mod metadata;
mod partitioner;
mod permission;
mod producer;
mod retry;
mod security;
mod settings;
mod share;
mod tokens;
mod waits;

pub use admin::{
    Admin, AlterOp, ClientQuotas, ClusterDescription, ConfigAlteration, ConfigEntry,
    ConfigResource, ConfigSource, ConfigSynonym, ConsumerMember, CreatedTopic, Election, Feature,
    FeatureUpgrade, GroupDescription, GroupListing, GroupMember, GroupOffset, InFlight, LogDir,
    LogDirReplica, NewTopic, Node, OffsetAt, OffsetSpec, PartitionOutcome, PartitionProducer,
    QuorumDescription, QuorumReplica, QuotaMatch, QuotaType, Reassignment, ResourceType,
    ScramAlteration, ScramCredential, ScramMechanism, ShareOffset, StreamsGroup, StreamsMember,
    StreamsTasks, Subtopology, TopicPartition, TransactionDescription, TransactionListing,
};
pub use api::Request;
pub use client::{Client, ClientOptions};
pub use connection::{Connection, ConnectionOptions};
pub use consumer::{
    ConsumedRecord, Consumer, ConsumerOptions, ConsumerStats, EndOffsets, FetchedBatch,
    FetchedBatches, PositionReset, ResetCause,
};
pub use deprecated::*;
pub use error::{BrokerError, ClientError, hint};
pub use group::{GroupConsumer, GroupOptions, GroupPosition, GroupProtocol, RebalanceEvent};
#[cfg(feature = "msk-iam")]
pub use login::MskIamLogin;
pub use login::{KerberosLogin, Login, LoginError};
pub use metadata::{ClusterMetadata, PartitionMetadata, TopicMetadata};
pub use ottla_types::{HostPort, InvalidAddress};
pub use partitioner::{partition_for_key, to_positive};
pub use producer::{
    Acknowledged, Acks, Delivery, OutgoingRecord, Producer, ProducerOptions, ProducerStats, Receipt,
};
pub use security::{
    Security, SecurityError, certificate_hint, identity_provider, identity_provider_with_crls,
};
pub use settings::{SettingError, Settings};
pub use share::{Acknowledgement, ShareConsumer, ShareOptions, SharedRecord};
pub use tokens::AccessTokens;
pub use waits::{PendingOperation, Waits};
