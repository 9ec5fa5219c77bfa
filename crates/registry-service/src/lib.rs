#![doc = include_str!("../README.md")]

mod api;
mod context;
mod http;
mod metrics;
mod security;
mod service;
mod topic;
mod validation;

pub use http::RegistryListener;
pub use ottla_registry::{Access, Operation, Resource, TOPIC};
pub use security::{AuthenticationError, Caller, ClientCredentials, Credentials, Security};
pub use service::SchemaRegistry;
pub use topic::is_registry_client;
pub use validation::TopicValidator;
