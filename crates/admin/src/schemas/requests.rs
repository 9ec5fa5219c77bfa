//! The requests that several operations share, with typed responses.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use ottla_transcoder::{RegistryClient, RegistryError, encode_segment};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Definition, SchemaVersion};
use crate::Failure;

const SUBJECT_NOT_FOUND: u32 = 40401;
const VERSION_NOT_FOUND: u32 = 40402;

const CONCURRENT_REQUESTS: usize = 8;
/// A registry may cut a list short. One of at least this length is followed by a request for the rest.
const PAGE_LENGTH_MIN: usize = 1_000;

pub(super) async fn get<T: DeserializeOwned>(
    registry: &RegistryClient,
    path: &str,
) -> Result<T, RegistryError> {
    parse(registry.request("GET", path, None).await?.body)
}

pub(super) fn parse<T: DeserializeOwned>(body: Value) -> Result<T, RegistryError> {
    serde_json::from_value(body).map_err(|error| RegistryError::Malformed(error.to_string()))
}

/// Turns a response with status 404 into `None`.
pub(super) fn optional<T>(result: Result<T, RegistryError>) -> Result<Option<T>, RegistryError> {
    match result {
        Err(error) if error.status() == Some(404) => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn error_code(error: &RegistryError) -> Option<u32> {
    match error {
        RegistryError::Api { code, .. } => Some(*code),
        _ => None,
    }
}

/// Runs a few of the requests at a time, until one fails. The results are in no particular order.
pub(super) async fn concurrently<T>(
    requests: impl Iterator<Item = impl Future<Output = Result<T, RegistryError>>>,
) -> Result<Vec<T>, RegistryError> {
    stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
}

pub(super) fn subject_path(subject: &str) -> String {
    format!("subjects/{}", encode_segment(subject))
}

/// The subjects of all contexts.
pub(super) async fn fetch_subjects(
    registry: &RegistryClient,
    with_deleted: bool,
) -> Result<BTreeSet<String>, RegistryError> {
    get_list(registry, &format!("subjects?deleted={with_deleted}")).await
}

pub(super) async fn fetch_version_numbers(
    registry: &RegistryClient,
    subject: &str,
    with_deleted: bool,
) -> Result<BTreeSet<i32>, RegistryError> {
    get_list(registry, &format!("{}/versions?deleted={with_deleted}", subject_path(subject))).await
}

/// The versions that are not soft-deleted; none if the subject does not exist.
pub(super) async fn fetch_live_versions(
    registry: &RegistryClient,
    subject: &str,
) -> Result<BTreeSet<i32>, RegistryError> {
    Ok(optional(fetch_version_numbers(registry, subject, false).await)?.unwrap_or_default())
}

async fn get_list<T: DeserializeOwned + Ord>(
    registry: &RegistryClient,
    path: &str,
) -> Result<BTreeSet<T>, RegistryError> {
    let mut all: BTreeSet<T> = get(registry, path).await?;

    // A registry that ignores the offset returns nothing new.
    let mut added = all.len();
    while added >= PAGE_LENGTH_MIN {
        let offset = all.len();
        all.extend(get::<BTreeSet<T>>(registry, &format!("{path}&offset={offset}")).await?);
        added = all.len() - offset;
    }
    Ok(all)
}

/// The versions that a subject has itself. Unlike the requests that name a subject, this one does not follow an alias.
pub(super) async fn fetch_own_versions(
    registry: &RegistryClient,
    subject: &str,
    with_deleted: bool,
) -> Result<BTreeMap<i32, SchemaVersion>, RegistryError> {
    let path = format!("schemas?subjectPrefix={}&deleted={with_deleted}", encode_segment(subject));
    let mut seen = BTreeSet::new();
    let mut own = BTreeMap::new();

    loop {
        let offset = seen.len();
        let page: Vec<SchemaVersion> = get(registry, &format!("{path}&offset={offset}")).await?;

        seen.extend(page.iter().map(|it| (it.subject.clone(), it.version)));
        if seen.len() == offset {
            return Ok(own);
        }
        own.extend(page.into_iter().filter(|it| it.is_of(subject)).map(|it| (it.version, it)));
    }
}

/// A version that is given by number may be soft-deleted. Without a number, it is the latest live version.
pub(super) async fn fetch_version(
    registry: &RegistryClient,
    subject: &str,
    version: Option<i32>,
) -> Result<SchemaVersion, RegistryError> {
    let version = version.map_or_else(|| "latest".to_owned(), |it| format!("{it}?deleted=true"));

    get(registry, &format!("{}/versions/{version}", subject_path(subject))).await
}

/// The version of `subject` that has this schema. `query` is that of the request.
pub(super) async fn look_up(
    registry: &RegistryClient,
    subject: &str,
    definition: &Definition,
    query: &str,
) -> Result<SchemaVersion, RegistryError> {
    let path = format!("{}?{query}", subject_path(subject));
    let body = Value::Object(definition.to_request());

    parse(registry.request("POST", &path, Some(&body)).await?.body)
}

/// The failure for an error about `subject`. If the subject or its version does not exist, it says what does.
pub(super) async fn explain(
    registry: &RegistryClient,
    subject: &str,
    error: RegistryError,
) -> Failure {
    let code = error_code(&error);
    let mut failure = Failure::from(error);
    if !matches!(code, Some(SUBJECT_NOT_FOUND | VERSION_NOT_FOUND)) {
        return failure;
    }

    if let Ok(versions) = fetch_version_numbers(registry, subject, true).await
        && let Some(last) = versions.last()
    {
        let hint = "`ottla schema versions` lists the versions, and which are soft-deleted";
        return failure.with_hint(format!("The subject's highest version is {last}; {hint}."));
    }

    failure.message = format!("subject {subject} does not exist");
    failure.with_hint(suggest_subject(registry, subject).await)
}

/// The hint for a subject that does not exist.
pub(super) async fn suggest_subject(registry: &RegistryClient, unknown: &str) -> String {
    let subjects = fetch_subjects(registry, false).await.unwrap_or_default();

    // A topic's name is a common mistake, and too far from its subject for a spelling check.
    let of_topic = subjects.get(&format!("{unknown}-value")).map(String::as_str);
    match of_topic.or_else(|| ottla_config::nearest(unknown, subjects.iter().map(String::as_str))) {
        Some(similar) => format!("Did you mean {similar}?"),
        None => "Run `ottla schema list` to see the existing subjects.".to_owned(),
    }
}
