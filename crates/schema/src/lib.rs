//! Parses the schema tables under `crates/*/schemas`, and uses them to decode messages to JSON.
//!
//! `cargo xtask codegen` generates the Rust code for every message from the same tables. Code that knows the message
//! type at compile time uses the generated code; this crate is for dump tools, generators and tests.

#![doc = include_str!("../README.md")]

mod builtin;
mod deprecated;
mod json;
mod table;

pub use builtin::Table;
pub use json::JsonStyle;
pub use table::{Field, Message, SchemaError, Struct, Type, Versions, parse, rust_name};
