//! Sends single requests to one broker's registry, without retries, and adds them to the history.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_types::NodeId;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{FINAL_SUBJECT, IMPORTED_SUBJECT, SUBJECTS};
use crate::combined::checker::registry::{
    Deletion, Listing, Request, Response, Schema, SchemaKind, Version,
};
use crate::combined::context::Context;
use crate::combined::feature::Feature;
use crate::combined::security::WORKLOAD_AUTHORIZATION;
use crate::combined::violation::ViolationKind::PhantomSchema;

/// Longer than the registry tries to write, so that its errors are received.
const TIMEOUT: Duration = Duration::from_secs(22);

const IMPORTED_ID: u64 = 7;

/// The first three digits of the registry's error codes are the HTTP status.
const NOT_FOUND: u64 = 404;
const SERVER_ERROR: u64 = 500;

pub(crate) async fn call(context: &Context, broker: NodeId, request: Request) -> Response {
    let index = context.checker().registry.start(broker, request);

    let response = match send(context, broker, request).await {
        Ok(body) if body["error_code"].is_u64() => parse_error(&body),
        Ok(body) => {
            let unknown = || PhantomSchema.with_detail(format!("{request:?} returned {body}"));
            let parsed = parse_result(request, &body).ok_or_else(unknown);
            context.ok_or_record_violation(parsed).unwrap_or(Response::Missing)
        }
        Err(error) if is_refused(&error) => Response::Rejected(error.to_string()),
        Err(_) => Response::Missing,
    };
    context.checker().registry.finish(index, response.clone());

    match (request, &response) {
        (Request::Register(..), Response::Version(_)) => {
            context.add_to_counter("schemas_registered", 1);
        }
        (Request::Delete(it), Response::Deleted) if it.is_permanent => {
            context.add_to_counter("schemas_hard_deleted", 1);
        }
        _ => {}
    }
    context.log_operation(format!("registry {broker}: {request:?}: {response:?}"));
    response
}

/// Sends a PUT request that is not part of the history.
pub(crate) async fn put(context: &Context, broker: NodeId, path: &str, body: Value) -> Result<()> {
    let response = exchange(context, broker, &format!("PUT {path}"), body).await?;

    ensure!(response["error_code"].is_null(), "PUT {path}: {response}");
    Ok(())
}

async fn send(context: &Context, broker: NodeId, request: Request) -> Result<Value> {
    let mut body = Value::Null;

    let target = match request {
        Request::Register(subject, schema) => {
            body["schema"] = json!(render(schema));
            if subject == IMPORTED_SUBJECT {
                body["id"] = json!(IMPORTED_ID);
            }
            format!("POST /subjects/{subject}/versions")
        }
        Request::Delete(Deletion { subject, number, is_permanent }) => {
            let version = number.map(|it| format!("/versions/{it}")).unwrap_or_default();
            format!("DELETE /subjects/{subject}{version}?permanent={is_permanent}")
        }
        Request::ReadId(prefix, id) => format!("GET /schemas/ids/{id}?subject={prefix}"),
        Request::ReadVersion(subject, number) => {
            format!("GET /subjects/{subject}/versions/{number}")
        }
        Request::List => {
            let status = exchange(context, broker, "GET /ottla/status", Value::Null).await?;
            ensure!(status["current"] == true, "the status is {status}");
            "GET /schemas?subjectPrefix=:*:&deleted=true".to_owned()
        }
    };
    exchange(context, broker, &target, body).await
}

/// `target` has the method and the path. Returns the response's body.
async fn exchange(context: &Context, broker: NodeId, target: &str, body: Value) -> Result<Value> {
    let address = &context.registries[&broker];
    let body = if body.is_null() { String::new() } else { body.to_string() };

    let mut request = format!("{target} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
    if context.plan.has(Feature::Sasl) {
        request += &format!("Authorization: {WORKLOAD_AUTHORIZATION}\r\n");
    }
    request += &format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n", body.len());
    request += &body;

    let mut response = String::new();
    let transfer = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await
    };
    tokio::time::timeout(TIMEOUT, transfer).await??;

    let (_, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    Ok(serde_json::from_str(body)?)
}

fn is_refused(error: &anyhow::Error) -> bool {
    error
        .downcast_ref()
        .is_some_and(|it: &std::io::Error| it.kind() == ErrorKind::ConnectionRefused)
}

fn parse_error(body: &Value) -> Response {
    let message = body.to_string();

    match body["error_code"].as_u64().unwrap_or_default() / 100 {
        NOT_FOUND => Response::NotFound,
        SERVER_ERROR if !message.contains("nothing was changed") => Response::InDoubt(message),
        _ => Response::Rejected(message),
    }
}

/// Returns `None` if the body has a subject or a schema that no client could have sent.
fn parse_result(request: Request, body: &Value) -> Option<Response> {
    Some(match request {
        Request::Register(subject, schema) => {
            Response::Version(parse_version(subject, body).filter(|it| it.schema == schema)?)
        }
        // As in Confluent, a subject that the default context lacks is read from another context.
        Request::ReadVersion(subject, _) if body["subject"].as_str()? != subject => {
            Response::NotFound
        }
        Request::ReadVersion(subject, _) => Response::Version(parse_version(subject, body)?),
        Request::ReadId(..) => Response::Schema(parse_schema(body)?),
        Request::Delete(_) => Response::Deleted,
        Request::List => {
            let mut listing = Listing::default();
            for item in body.as_array()? {
                let mut subjects = SUBJECTS.into_iter().chain([IMPORTED_SUBJECT, FINAL_SUBJECT]);
                let version = parse_version(subjects.find(|it| item["subject"] == *it)?, item)?;

                let is_deleted = item["deleted"] == true;
                if is_deleted { &mut listing.deleted } else { &mut listing.live }.insert(version);
            }
            Response::Listing(listing)
        }
    })
}

fn parse_version(subject: &'static str, body: &Value) -> Option<Version> {
    Some(Version {
        subject,
        number: body["version"].as_u64()?,
        id: body["id"].as_u64()?,
        schema: parse_schema(body)?,
    })
}

fn parse_schema(body: &Value) -> Option<Schema> {
    let text = body["schema"].as_str()?;
    let serial = text.trim_matches(|it: char| !it.is_ascii_digit()).parse().ok()?;

    let kinds = [SchemaKind::Long, SchemaKind::Text, SchemaKind::Unparsable];
    kinds.into_iter().map(|kind| Schema { kind, serial }).find(|schema| render(*schema) == text)
}

/// The text as the registry stores it.
fn render(Schema { kind, serial }: Schema) -> String {
    let field_type = match kind {
        SchemaKind::Long => "long",
        SchemaKind::Text => "string",
        SchemaKind::Unparsable => return format!("{{ not Avro {serial}"),
    };
    let fields = json!([{"name": "value", "type": field_type}]);

    json!({"type": "record", "name": "R", "doc": serial.to_string(), "fields": fields}).to_string()
}
