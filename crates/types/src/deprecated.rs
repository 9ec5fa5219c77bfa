//! Deprecated names from earlier releases, kept so that existing programs still compile.

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `ErrorOrigin`")]
#[doc(hidden)]
pub use crate::ErrorOrigin as Blame;
