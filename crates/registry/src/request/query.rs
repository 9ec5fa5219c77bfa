//! The query parameters of all endpoints. Unknown ones are ignored, as newer clients send more.

use crate::error::{ApiError, code, fail};
use crate::limits::NAME_BYTES_MAX;
use crate::names::{self, ANY_CONTEXT};

/// Enough for any name that another registry has stored.
const VALUE_BYTES_MAX: usize = 8 * NAME_BYTES_MAX;
const METADATA_PAIRS_MAX: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct Query {
    /// Selects the context of an id. Qualified, and possibly only a context.
    pub(crate) subject: String,
    /// Qualified; see [`State::subjects_with_prefix`](crate::State::subjects_with_prefix).
    pub(crate) subject_prefix: Option<String>,
    pub(crate) context_prefix: String,
    pub(crate) format: String,
    pub(crate) rule_type: String,
    pub(crate) keys: Vec<String>,
    pub(crate) values: Vec<String>,
    pub(crate) offset: usize,
    pub(crate) limit: Option<usize>,
    pub(crate) aliases: bool,
    pub(crate) default_to_global: bool,
    pub(crate) deleted: bool,
    pub(crate) deleted_as_negative: bool,
    pub(crate) deleted_only: bool,
    /// Ottla's own: a lookup finds only what a registration would, and no other spelling.
    pub(crate) exact: bool,
    pub(crate) fetch_max_id: bool,
    pub(crate) force: bool,
    pub(crate) latest_only: bool,
    pub(crate) normalize: bool,
    pub(crate) permanent: bool,
    pub(crate) qualifies_references: bool,
    pub(crate) recursive: bool,
    /// Ottla's own: an imported text must be parsable, and is stored as a registration would store it.
    pub(crate) render: bool,
    pub(crate) verbose: bool,
    filters_by_association: bool,
    includes_unassociated: bool,
}

impl Query {
    /// `context` is the one in the path, if there is one.
    pub(super) fn parse(text: &str, context: Option<&str>) -> Result<Self, ApiError> {
        let mut query = Self::default();
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            if value.len() > VALUE_BYTES_MAX || query.keys.len() > METADATA_PAIRS_MAX {
                return fail(code::BAD_REQUEST, "the query is too long");
            }
            query.set(&name, value.into_owned())?;
        }

        if query.subject_prefix.is_none() && context.is_some() {
            query.subject_prefix = Some(String::new());
        }

        let context = context.unwrap_or_default();
        query.subject = names::qualify(context, query.subject.trim_start_matches(ANY_CONTEXT));
        query.subject_prefix = query.subject_prefix.map(|it| names::qualify(context, &it));
        Ok(query)
    }

    /// Whether the filters select only subjects with an association, of which there are none.
    pub(crate) fn needs_association(&self) -> bool {
        self.filters_by_association && !self.includes_unassociated
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), ApiError> {
        let is_true = value.eq_ignore_ascii_case("true");

        match name {
            "subject" => self.subject = value,
            "subjectPrefix" => self.subject_prefix = Some(value),
            "contextPrefix" => self.context_prefix = value,
            "findTags" if !value.is_empty() => return Err(unsupported(name)),
            "format" if value.eq_ignore_ascii_case("logical") => {
                return Err(unsupported("format=logical"));
            }
            "format" => self.format = value,
            "referenceFormat" => self.qualifies_references = value == "qualified",
            "ruleType" => self.rule_type = value,
            "lifecycle" if value == "NONE" => self.includes_unassociated = true,
            "lifecycle" | "associationType" | "resourceType" => self.filters_by_association = true,
            "key" => self.keys.push(value),
            "value" => self.values.push(value),
            "offset" => self.offset = parse_count(name, &value)?.unwrap_or(0),
            "limit" => self.limit = parse_count(name, &value)?.filter(|&limit| limit > 0),
            "aliases" => self.aliases = is_true,
            "defaultToGlobal" => self.default_to_global = is_true,
            "deleted" => self.deleted = is_true,
            "deletedAsNegative" => self.deleted_as_negative = is_true,
            "deletedOnly" => self.deleted_only = is_true,
            "exact" => self.exact = is_true,
            "fetchMaxId" => self.fetch_max_id = is_true,
            "force" => self.force = is_true,
            "latestOnly" => self.latest_only = is_true,
            "normalize" => self.normalize = is_true,
            "permanent" => self.permanent = is_true,
            "recursive" => self.recursive = is_true,
            "render" => self.render = is_true,
            "verbose" => self.verbose = is_true,
            _ => {}
        }
        Ok(())
    }
}

fn unsupported(parameter: &str) -> ApiError {
    ApiError::new(code::BAD_REQUEST, format!("the parameter {parameter} is not supported; omit it"))
}

/// `None` for a negative number, which clients send for "no limit".
fn parse_count(name: &str, value: &str) -> Result<Option<usize>, ApiError> {
    match value.parse::<i64>() {
        Ok(number) => Ok(usize::try_from(number).ok()),
        Err(_) => fail(code::BAD_REQUEST, format!("{name} must be an integer, not {value:?}")),
    }
}
