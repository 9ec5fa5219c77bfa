//! A schema registry as pure functions: the records of `_schemas` become a [`State`], and a [`Request`] on a state
//! becomes a response and the records to append. `docs/formats/schemas.md` describes the records.

#![doc = include_str!("../README.md")]

mod access;
mod cache;
mod config;
mod contract;
mod error;
mod execute;
mod ids;
mod imports;
pub mod limits;
mod names;
mod record;
mod request;
mod schema;
mod settings;
mod state;

pub use access::{Access, AllowAll, Operation, Resource};
pub use cache::SchemaCache;
pub use error::ApiError;
pub use execute::{Outcome, execute};
pub use ids::{Guid, SchemaId, SchemaKey};
pub use record::{Record, TOPIC, UnreadableRecord};
pub use request::{Request, RequestKind};
pub use schema::StoredSchema;
pub use settings::{Level, Settings};
pub use state::{IdComparison, State, Stats};
