//! Schema tables compiled into the binary, for looking up message definitions at run time.

use std::sync::OnceLock;

use crate::table::{Message, parse};

/// A schema table that is parsed on first use.
#[derive(Debug)]
pub struct Table {
    text: &'static str,
    messages: OnceLock<Vec<Message>>,
}

impl Table {
    /// Creates a table from its source text, such as `ottla_metadata::SCHEMA`. A table that fails to parse has no
    /// messages; `cargo xtask codegen` rejects such tables.
    pub const fn new(text: &'static str) -> Self {
        Self { text, messages: OnceLock::new() }
    }

    /// The message with this name.
    pub fn by_name(&self, name: &str) -> Option<&Message> {
        self.messages().iter().find(|message| message.name == name)
    }

    /// The message of this kind (`metadata`, `coordinator-key`, ...) with this key.
    pub fn by_key(&self, kind: &str, key: i16) -> Option<&Message> {
        self.messages().iter().find(|message| message.kind == kind && message.key == Some(key))
    }

    fn messages(&self) -> &[Message] {
        self.messages.get_or_init(|| parse(self.text).unwrap_or_default())
    }
}
