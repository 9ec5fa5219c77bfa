#![doc = include_str!("../README.md")]

mod avro;
mod comparison;
mod error;
mod json;
pub mod limits;
mod memory;
mod protobuf;
mod schema;

pub use comparison::{Comparison, Policy};
pub use error::{PayloadError, SchemaError, TooComplex};
pub use limits::Budget;
pub use schema::{Import, Origin, Schema, SchemaType};
