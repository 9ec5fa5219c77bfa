//! The bodies of requests.

use ottla_serdes::limits::{IMPORTS_MAX, TEXT_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::SchemaId;
use crate::config::Mode;
use crate::error::{ApiError, code, fail};
use crate::limits::{CONTRACT_BYTES_MAX, NAME_BYTES_MAX};
use crate::schema::{Content, LATEST, SchemaObject};

/// A config has two sets of metadata and two rule sets.
const SETTING_BYTES_MAX: usize = 4 * CONTRACT_BYTES_MAX;

/// A schema to register, look up or check.
#[derive(Debug)]
pub(crate) struct Submission {
    /// The text is empty if the request has none.
    pub(crate) content: Content,
    pub(crate) id: Option<SchemaId>,
    /// Positive, or [`LATEST`].
    pub(crate) version: Option<i32>,
}

impl Submission {
    pub(super) fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let object: SchemaObject = parse_object(body)?;
        let id = object.id.filter(|&id| id >= 0).map(SchemaId);
        let version = object.version.filter(|&version| version != 0);

        if version.is_some_and(|it| it < LATEST) {
            return fail(code::INVALID_VERSION, "the version must be positive, or -1");
        }

        // Rules encrypt fields by their tags, so the schema must not be stored without them.
        if object.edits_tags() {
            let message = "schemaTagsToAdd, schemaTagsToRemove and propagateSchemaTags are not supported; \
                           write the tags in the schema or in its metadata";
            return fail(code::INVALID_SCHEMA, message);
        }

        let content = object.into_content();
        check_limits(&content)?;
        content.contract.validate()?;
        Ok(Self { content, id, version })
    }
}

fn check_limits(content: &Content) -> Result<(), ApiError> {
    let text_bytes = content.text.len();
    if text_bytes > TEXT_BYTES_MAX {
        let message = format!("the schema has {text_bytes} bytes; the limit is {TEXT_BYTES_MAX}");
        return fail(code::TOO_LARGE, message);
    }

    if content.references.len() > IMPORTS_MAX {
        return fail(
            code::TOO_LARGE,
            format!("a schema may have at most {IMPORTS_MAX} references"),
        );
    }

    for reference in &content.references {
        if reference.name.len().max(reference.subject.len()) > NAME_BYTES_MAX {
            let message =
                format!("a reference's name and subject may have at most {NAME_BYTES_MAX} bytes");
            return fail(code::TOO_LARGE, message);
        }

        if reference.version < 1 && reference.version != LATEST {
            let message =
                format!("the reference {:?} needs a positive version, or -1", reference.name);
            return fail(code::INVALID_SCHEMA, message);
        }
    }
    Ok(())
}

pub(super) fn parse_setting(body: &[u8]) -> Result<Map<String, Value>, ApiError> {
    if body.len() > SETTING_BYTES_MAX {
        let message =
            format!("the body has {} bytes; the limit is {SETTING_BYTES_MAX}", body.len());
        return fail(code::TOO_LARGE, message);
    }

    parse_object(body)
}

/// `None` for an explicit null.
pub(super) fn parse_mode(body: &[u8]) -> Result<Option<Mode>, ApiError> {
    let object = parse_setting(body)?;
    let value = object.get("mode");
    if value.is_some_and(Value::is_null) {
        return Ok(None);
    }

    match value.and_then(Value::as_str).and_then(Mode::from_name) {
        Some(Mode::Forward) | None => fail(
            code::INVALID_MODE,
            "invalid mode; use READWRITE, READONLY, READONLY_OVERRIDE or IMPORT",
        ),
        mode => Ok(mode),
    }
}

fn parse_object<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, ApiError> {
    // Serde would also read a struct from an array.
    if !body.trim_ascii_start().starts_with(b"{") {
        return fail(code::BAD_REQUEST, "the body must be a JSON object");
    }

    serde_json::from_slice(body)
        .map_err(|error| ApiError::new(code::BAD_REQUEST, format!("invalid body: {error}")))
}
