//! The table of all Kafka config keys, with code to load, validate and explain configurations.
//!
//! [`load()`] turns a `server.properties` file, the environment and the command line into a typed [`BrokerConfig`].
//! [`Layers`] applies dynamic configs on top, validates changes and serves DescribeConfigs. [`TopicConfig`] holds a
//! topic's effective configs. [`explain()`] and [`page`] generate user documentation.
//!
//! The crate opens no files, reads no environment variables and logs nothing: inputs are passed as arguments,
//! references to other files are resolved through [`Lookup`], and log messages are returned as [`Notice`]s.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::indexing_slicing,
    reason = "configs are parsed with str methods; only the edit distance indexes, and only into rows it has just built"
)]

mod address;
mod balancer;
mod broker;
mod client;
mod coalescing;
mod console;
mod defaults;
mod deprecated;
mod describe;
mod dynamic;
mod dynamic_listeners;
mod encoding;
mod env;
mod error;
mod explain;
mod failure_detection;
mod jaas_file;
mod java_options;
mod key;
mod load;
mod metrics_detail;
mod mirror;
pub mod properties;
mod provider;
mod reader;
mod registry;
mod removed_keys;
mod revocation;
mod rules;
mod schema_validation;
mod security_checks;
mod settings;
mod suggest;
pub mod table;
mod threads;
mod tiering;
mod topic;
mod value;

pub use address::{Listener, SecurityProtocol, Voter, host_port};
pub use balancer::BalancerConfig;
pub use broker::{
    AuthorizerConfig, BoundedDuration, BrokerConfig, CleanerConfig, CleanupPolicy, ClientAuth,
    Compression, ConsumerGroups, ControllerConfig, DEAD_LETTER_TOPIC, DirConfig, Durability,
    FetchConfig, GroupConfig, HttpConfig, InternalTopic, IssuerConfig, LifecycleConfig,
    ListenerSecurity, Listeners, LogConfig, NetworkConfig, OffsetsTopic, ProduceValidation,
    QuorumConfig, QuotaConfig, QuotaWindow, ReplicationConfig, Roles, SaslConfig, ScrubConfig,
    SecretSource, SecurityConfig, ShareAutoOffsetReset, ShareConfig, ShareGroupConfig, StoreConfig,
    StreamsConfig, ThrottledReplicas, TimestampType, TlsConfig, TokenConfig, TopicConfig,
    TopicPolicy, TransactionConfig, effective_topic_texts,
};
pub use client::resolve_client_settings;
pub use coalescing::CoalescingConfig;
pub use console::{ConsoleConfig, ConsoleMode, SchemaRegistryConfig};
pub use deprecated::*;
pub use describe::{ConfigEntry, ConfigSynonym, Source, describe_client_metrics};
pub use dynamic::{Layers, Target, is_list};
pub use dynamic_listeners::is_listener_config;
pub use env::key_of as key_of_variable;
pub use error::ConfigError;
pub use explain::{explain, page};
pub use failure_detection::FailureDetectionConfig;
pub use java_options::java_trust_store;
pub use key::{Check, Importance, Key, KeyDefault, Kind, Scope, Status, Synonym, UnitConversion};
pub use load::{
    Input, Loaded, Notice, Problem, Rejected, is_loopback, load, parse_override, settings_of,
};
pub use metrics_detail::MetricsDetail;
pub use mirror::MirrorConfig;
pub use ottla_types::HostPort;
pub use provider::{Lookup, NoLookup};
pub use registry::RegistryConfig;
pub use revocation::RevocationConfig;
pub use schema_validation::{SchemaValidationConfig, SubjectNameStrategy};
pub use security_checks::is_security_config;
pub use settings::{Origin, RawConfigs, Setting, Settings, is_sensitive};
pub use suggest::nearest;
pub use threads::ThreadConfig;
pub use tiering::{
    AzureConfig, BucketConfig, EncryptionConfig, GcsConfig, GcsCredentials, RemoteMetadataTopic,
    RemoteQuota, S3Config, S3Keys, StoreConnection, TieringConfig, TopicTieringConfig,
    validate_tiering_change,
};
pub use topic::{
    validate_client_metrics_configs, validate_group_configs, validate_topic_config,
    validate_topic_configs,
};
pub use value::{HIDDEN, Secret, Value, split_list};
