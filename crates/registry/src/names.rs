//! Subject names and their contexts.
//!
//! Within this crate a context is its prefix: `:.name:`, or the empty string for the default context. A subject is
//! that prefix and a name. A scope, which has a config and a mode, is a subject or a context.

use crate::error::{ApiError, code, fail};
use crate::limits::{CONTEXT_BYTES_MAX, NAME_BYTES_MAX};

pub(crate) const DEFAULT_CONTEXT: &str = "";
/// Has no schemas. All other contexts fall back to its config and mode.
pub(crate) const GLOBAL_CONTEXT: &str = ":.__GLOBAL:";
/// Selects all contexts in a search.
pub(crate) const ANY_CONTEXT: &str = ":*:";

/// The one spelling of a subject or context, on which ACLs and lookups rely.
pub(crate) fn normalize(text: &str) -> String {
    let text = text.trim_start_matches(":.:");

    match text.strip_prefix(":.") {
        Some("") => DEFAULT_CONTEXT.to_owned(),
        Some(rest) if !rest.contains(':') => format!("{text}:"),
        _ => text.to_owned(),
    }
}

/// Normalizes `text`, and places it in `context` unless it names a context itself.
pub(crate) fn qualify(context: &str, text: &str) -> String {
    if text.starts_with(":.") || text.starts_with(ANY_CONTEXT) {
        normalize(text)
    } else {
        format!("{context}{text}")
    }
}

/// The context of a normalized subject.
pub(crate) fn context_of(subject: &str) -> &str {
    let name_bytes = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    name_bytes.and_then(|bytes| subject.get(..bytes + 3)).unwrap_or(DEFAULT_CONTEXT)
}

pub(crate) fn is_context(scope: &str) -> bool {
    context_of(scope).len() == scope.len()
}

/// Whether `subject` is in the context of `prefix`, which may be [`ANY_CONTEXT`], and starts with it.
pub(crate) fn has_prefix(subject: &str, prefix: &str) -> bool {
    let context = context_of(subject);

    match prefix.strip_prefix(ANY_CONTEXT) {
        Some(start) => subject.strip_prefix(context).is_some_and(|name| name.starts_with(start)),
        None => context == context_of(prefix) && subject.starts_with(prefix),
    }
}

/// The context called `.name`, `name` or `:.name:`.
pub(crate) fn parse_context(name: &str) -> Option<String> {
    let name = name.trim_matches(':');
    let name = name.strip_prefix('.').unwrap_or(name);

    (!name.contains(':')).then(|| normalize(&format!(":.{name}:")))
}

/// A context's name in responses and records: `.name`, or `.`.
pub(crate) fn context_name(context: &str) -> &str {
    if context.is_empty() { "." } else { context.trim_matches(':') }
}

/// A scope in a message.
pub(crate) fn describe(scope: &str) -> String {
    if is_context(scope) {
        format!("context {:?}", context_name(scope))
    } else {
        format!("subject {scope:?}")
    }
}

/// Checks a scope that is about to be written. Other registries' names are readable even if they fail this.
pub(crate) fn validate(scope: &str) -> Result<(), ApiError> {
    let context = context_of(scope);
    let name = scope.strip_prefix(context).unwrap_or(scope);

    let problem = if scope.len() > NAME_BYTES_MAX {
        format!("it is longer than {NAME_BYTES_MAX} bytes")
    } else if context_name(context).len() > CONTEXT_BYTES_MAX {
        format!("its context is longer than {CONTEXT_BYTES_MAX} bytes")
    } else if scope.contains(char::is_control) {
        "it contains a control character".to_owned()
    } else if matches!(name, "__GLOBAL" | "__EMPTY" | "*") || name.starts_with(ANY_CONTEXT) {
        "the name is reserved".to_owned()
    } else if context == GLOBAL_CONTEXT && !name.is_empty() {
        "the global context cannot have subjects".to_owned()
    } else {
        return Ok(());
    };
    fail(code::INVALID_SUBJECT, format!("invalid subject {scope:?}: {problem}"))
}
