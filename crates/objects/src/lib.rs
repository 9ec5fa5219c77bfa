//! The object stores of tiered storage. This is the only crate that uses `object_store`.
#![doc = include_str!("../README.md")]

mod azure;
mod bucket;
mod connector;
mod credentials;
mod directory;
mod errors;
mod gcs;
mod layout;
mod listing;
mod s3;
#[cfg(test)]
mod tests;
mod upload;

pub use bucket::Bucket;
pub use layout::load_layout;
pub use upload::BucketUpload;

/// Looks up an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;
