//! The limits on requests. Replay applies none of them, so that another registry's topic can always be read.

/// The largest request body.
pub const BODY_BYTES_MAX: usize = 4 << 20;
/// The largest list in a response.
pub const LIST_BYTES_MAX: usize = 32 << 20;
/// The largest total of the keys and values in one [`Outcome`](crate::Outcome), with 32 bytes of framing per record.
pub const BATCH_BYTES_MAX: usize = (4 << 20) - 1024;
/// The longest name of a new subject, including its context, and of a reference.
pub const NAME_BYTES_MAX: usize = 1024;
/// The longest name of a new context.
pub const CONTEXT_BYTES_MAX: usize = 255;
/// The most contexts that can be created, deleted ones included.
pub const CONTEXTS_MAX: usize = 1000;
/// The largest metadata, and the largest rule set. Each string counts 32 bytes more than its length.
pub const CONTRACT_BYTES_MAX: usize = 256 << 10;
/// The most entries in a response of `GET /schemas`.
pub const LISTED_SCHEMAS_MAX: usize = 1000;
/// The most text of stored schemas, imports included, that one request compares a schema with.
pub const COMPARED_BYTES_MAX: usize = 64 << 20;
/// The most text of stored schemas, imports included, that one request searches for another spelling of a schema.
pub const SEARCHED_BYTES_MAX: usize = 16 << 20;
/// The most memory of a [`SchemaCache`](crate::SchemaCache): texts, parsed forms, and room for compiled patterns.
pub const CACHED_BYTES_MAX: usize = 256 << 20;
/// The most memory for versions, configs and modes, not counting their schemas.
pub const INDEX_BYTES_MAX: usize = 256 << 20;
