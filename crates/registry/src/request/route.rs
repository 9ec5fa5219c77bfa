//! Maps a method and a path to an action.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use super::{Action, Query, Request, SchemaView, SettingAction, SubjectAction, Submission, body};
use crate::error::{ApiError, code, fail};
use crate::schema::LATEST;
use crate::{Guid, SchemaId, SchemaKey, names};

/// More than any endpoint has.
const SEGMENTS_MAX: usize = 12;

struct Router<'a> {
    method: &'a str,
    context: &'a str,
    body: &'a [u8],
}

pub(super) fn parse(
    method: &str,
    path: &str,
    query: &str,
    body: &[u8],
) -> Result<Request, ApiError> {
    let decoded = decode_segments(path)?;
    let segments: Vec<&str> = decoded.iter().map(|it| &**it).collect();

    let mut segments = segments.as_slice();
    let mut context = None;
    if let ["contexts", name, rest @ ..] = segments
        && !rest.is_empty()
    {
        context = Some(parse_context(name)?);
        segments = rest;
    }

    let router = Router { method, context: context.as_deref().unwrap_or_default(), body };
    Ok(Request { action: router.route(segments)?, query: Query::parse(query, context.as_deref())? })
}

impl Router<'_> {
    fn route(&self, segments: &[&str]) -> Result<Action, ApiError> {
        let action = match segments {
            ["subjects", subject, rest @ ..] => {
                let action = self.route_subject(rest)?;
                return Ok(Action::Subject(self.subject(subject)?, action));
            }
            ["compatibility", "subjects", subject, "versions", rest @ ..] => {
                let action = self.route_check(rest)?;
                return Ok(Action::Subject(self.subject(subject)?, action));
            }
            [setting @ ("config" | "mode")] => return self.route_setting(setting, ""),
            [setting @ ("config" | "mode"), scope] => return self.route_setting(setting, scope),
            ["contexts", name] => {
                self.expect("DELETE")?;
                return Ok(Action::DeleteContext(parse_context(name)?));
            }
            // Serializers ask for associations first, and tolerate only an empty list or 404.
            ["associations", "resources", _, ..] if self.method == "GET" => Action::Associations,
            [] if self.method == "POST" => return Ok(Action::Root),
            _ => route_read(segments)?,
        };

        self.expect("GET")?;
        Ok(action)
    }

    fn route_subject(&self, segments: &[&str]) -> Result<SubjectAction, ApiError> {
        Ok(match (self.method, segments) {
            ("POST", []) => SubjectAction::Lookup(Submission::parse(self.body)?),
            ("DELETE", []) => SubjectAction::Delete,
            ("GET", ["metadata"]) => SubjectAction::FindByMetadata,
            ("GET", ["versions"]) => SubjectAction::ListVersions,
            ("POST", ["versions"]) => SubjectAction::Register(Submission::parse(self.body)?),
            ("GET", ["versions", text]) => SubjectAction::GetVersion(parse_version(text)?),
            ("DELETE", ["versions", text]) => SubjectAction::DeleteVersion(parse_version(text)?),
            ("GET", ["versions", text, "schema"]) => SubjectAction::GetText(parse_version(text)?),
            ("GET", ["versions", text, "referencedby"]) => {
                SubjectAction::ListReferrers(parse_version(text)?)
            }
            (_, [] | ["metadata" | "versions"] | ["versions", _])
            | (_, ["versions", _, "schema" | "referencedby"]) => return Err(wrong_method()),
            _ => return Err(unknown_path()),
        })
    }

    fn route_check(&self, segments: &[&str]) -> Result<SubjectAction, ApiError> {
        let version = match segments {
            [] => None,
            [text] => Some(parse_version(text)?),
            _ => return Err(unknown_path()),
        };

        self.expect("POST")?;
        Ok(SubjectAction::Check(version, Submission::parse(self.body)?))
    }

    fn route_setting(&self, setting: &str, scope: &str) -> Result<Action, ApiError> {
        let action = match (self.method, setting) {
            ("GET", "config") => SettingAction::GetConfig,
            ("PUT", "config") => SettingAction::UpdateConfig(body::parse_setting(self.body)?),
            ("DELETE", "config") => SettingAction::DeleteConfig,
            ("GET", _) => SettingAction::GetMode,
            ("PUT", _) => SettingAction::UpdateMode(body::parse_mode(self.body)?),
            ("DELETE", _) => SettingAction::DeleteMode,
            _ => return Err(wrong_method()),
        };

        Ok(Action::Setting(names::qualify(self.context, scope), action))
    }

    fn subject(&self, text: &str) -> Result<String, ApiError> {
        let subject = names::qualify(self.context, text);

        if names::is_context(&subject) {
            return fail(code::INVALID_SUBJECT, format!("{text:?} is a context, not a subject"));
        }
        Ok(subject)
    }

    fn expect(&self, method: &str) -> Result<(), ApiError> {
        if self.method == method { Ok(()) } else { Err(wrong_method()) }
    }
}

/// The endpoints that only have GET.
fn route_read(segments: &[&str]) -> Result<Action, ApiError> {
    Ok(match segments {
        [] => Action::Root,
        ["v1", "metadata", "id"] => Action::ClusterId,
        ["v1", "metadata", "version"] => Action::ServerVersion,
        ["contexts"] => Action::ListContexts,
        ["subjects"] => Action::ListSubjects,
        ["schemas"] => Action::ListSchemas,
        ["schemas", "types"] => Action::SchemaTypes,
        ["schemas", "ids", id, rest @ ..] => {
            let id = id.parse().map_err(|_| malformed_key(id))?;
            Action::Schema(SchemaKey::Id(SchemaId(id)), parse_view(rest)?)
        }
        ["schemas", "guids", guid, rest @ ..] => {
            let guid = Guid::parse(guid).ok_or_else(|| malformed_key(guid))?;
            match rest {
                ["ids"] => Action::GuidIds(guid),
                _ => Action::Schema(SchemaKey::Guid(guid), parse_view(rest)?),
            }
        }
        _ => return Err(unknown_path()),
    })
}

fn decode_segments(path: &str) -> Result<Vec<Cow<'_, str>>, ApiError> {
    // An empty segment is not skipped: `DELETE /config//` must not turn into another request.
    let path = path.strip_prefix('/').unwrap_or(path);
    let segments = path.split_terminator('/').take(SEGMENTS_MAX);

    segments
        .map(|segment| match percent_decode_str(segment).decode_utf8() {
            Ok(text) if text.is_empty() => Err(unknown_path()),
            Ok(text) => Ok(text),
            Err(_) => fail(code::BAD_REQUEST, "the path is not valid UTF-8"),
        })
        .collect()
}

fn parse_view(segments: &[&str]) -> Result<SchemaView, ApiError> {
    match segments {
        [] => Ok(SchemaView::Object),
        ["schema"] => Ok(SchemaView::Text),
        ["subjects"] => Ok(SchemaView::Subjects),
        ["versions"] => Ok(SchemaView::Versions),
        _ => Err(unknown_path()),
    }
}

fn parse_version(text: &str) -> Result<i32, ApiError> {
    match text.parse() {
        Ok(number) if number > 0 || number == LATEST => Ok(number),
        _ if text.eq_ignore_ascii_case("latest") => Ok(LATEST),
        _ => {
            let message = format!("invalid version {text:?}; use a positive number or \"latest\"");
            fail(code::INVALID_VERSION, message)
        }
    }
}

fn parse_context(name: &str) -> Result<String, ApiError> {
    names::parse_context(name).ok_or_else(|| {
        ApiError::new(code::INVALID_SUBJECT, format!("the context {name:?} contains a colon"))
    })
}

fn malformed_key(text: &str) -> ApiError {
    ApiError::new(code::SCHEMA_NOT_FOUND, format!("{text:?} is not a valid id or GUID"))
}

fn unknown_path() -> ApiError {
    ApiError::new(code::PATH_NOT_FOUND, "there is no such endpoint")
}

fn wrong_method() -> ApiError {
    ApiError::new(code::METHOD_NOT_ALLOWED, "the endpoint does not support this method")
}
