//! The schema registry in real nodes. The crate `registry` tests the API's rules, and the simulation its faults.

mod mirrored;
mod security;
mod topic;
mod validation;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Reader, RecordData, encode_to_bytes};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::produce_response::PartitionProduceResponse;
use ottla_protocol::{ApiKey, ProduceRequest, ProduceResponse, RequestHeader};
use ottla_testkit::{Node, NodeOptions, free_address, wait_until};
use serde_json::{Value, json};

use crate::support::{formatted_node, properties_path, run_ottla, running_node};

const TIMEOUT: Duration = Duration::from_secs(40);
const LISTENER: &str = "ottla.schema.registry.listener";
const PRODUCE_VERSION: i16 = 8;

/// A client of one broker's registry.
#[derive(Clone)]
pub(crate) struct Registry {
    address: String,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
}

#[derive(Debug)]
struct Response {
    status: u16,
    head: String,
    body: Value,
}

impl Registry {
    fn at(address: &str) -> Self {
        Self { address: address.to_owned(), authorization: None }
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Response> {
        self.call_on(self.connect()?, method, path, body)
    }

    fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream)
    }

    fn call_on(
        &self,
        mut stream: impl Read + Write,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Response> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let authorization = self.authorization.iter().map(|it| format!("Authorization: {it}\r\n"));
        let request = format!(
            "{method} {path} HTTP/1.0\r\n{}Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            String::from_iter(authorization),
            body.len()
        );
        stream.write_all(request.as_bytes())?;

        let response = std::io::read_to_string(stream)?;
        let (head, body) = response.split_once("\r\n\r\n").context("incomplete response")?;
        let status = head.split(' ').nth(1).context("no status")?.parse()?;
        Ok(Response { status, head: head.to_owned(), body: serde_json::from_str(body)? })
    }

    /// The body of a response that must be successful.
    fn ok(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let response = self.call(method, path, body)?;
        ensure!(response.status == 200, "{method} {path}: {response:?}");
        Ok(response.body)
    }

    fn get(&self, path: &str) -> Result<Value> {
        self.ok("GET", path, &Value::Null)
    }

    fn register(&self, subject: &str, schema: &Value) -> Result<i32> {
        let response = self.ok("POST", &format!("/subjects/{subject}/versions"), schema)?;
        Ok(response["id"].as_i64().context("no id")?.try_into()?)
    }

    /// The error code of a registration, or 0.
    fn try_register(&self, subject: &str, schema: &Value) -> Result<i64> {
        let response = self.call("POST", &format!("/subjects/{subject}/versions"), schema)?;
        Ok(response.body["error_code"].as_i64().unwrap_or(0))
    }
}

fn start(options: NodeOptions) -> Result<(Node, Registry)> {
    let address = free_address()?;
    let node = running_node(options.with_property(LISTENER, &address))?;
    Ok((node, Registry::at(&address)))
}

/// A registration of an Avro record with one field.
fn avro(name: &str, field_type: impl Into<Value>) -> Value {
    let field = json!({"name": "a", "type": field_type.into()});
    json!({"schema": json!({"type": "record", "name": name, "fields": [field]}).to_string()})
}

/// Sends batches as they are, without waiting for responses or retrying.
struct RawProducer(TcpStream);

impl RawProducer {
    fn connect(broker: &str) -> Result<Self> {
        let stream = TcpStream::connect(broker)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(stream))
    }

    fn send(&mut self, topic: &str, acks: i16, batch: Bytes) -> Result<()> {
        let partition = PartitionProduceData { index: 0, records: Some(RecordData::from(batch)) };
        let topic = TopicProduceData {
            name: topic.into(),
            partition_data: [partition].into(),
            ..Default::default()
        };
        let request = ProduceRequest {
            acks,
            timeout_ms: 30_000,
            topic_data: [topic].into(),
            ..Default::default()
        };
        self.send_request(ApiKey::Produce, PRODUCE_VERSION, &request)
    }

    /// `version` must not be flexible.
    fn send_request(&mut self, api: ApiKey, version: i16, request: &impl Message) -> Result<()> {
        let header = RequestHeader {
            request_api_key: api.key(),
            request_api_version: version,
            ..Default::default()
        };

        let frame = [encode_to_bytes(&header, 1)?, encode_to_bytes(request, version)?].concat();
        Ok(self.0.write_all(&[&u32::try_from(frame.len())?.to_be_bytes(), &*frame].concat())?)
    }

    fn receive_response<R: Message>(&mut self, version: i16) -> Result<R> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut frame = vec![0; usize::try_from(u32::from_be_bytes(length))?];
        self.0.read_exact(&mut frame)?;

        Ok(R::decode(&mut Reader::new(frame.split_off(4).into()), version)?)
    }

    fn receive(&mut self) -> Result<PartitionProduceResponse> {
        let response: ProduceResponse = self.receive_response(PRODUCE_VERSION)?;
        Ok(response.responses[0].partition_responses[0].clone())
    }

    fn produce(&mut self, topic: &str, batch: Bytes) -> Result<PartitionProduceResponse> {
        self.send(topic, -1, batch)?;
        self.receive()
    }
}

fn has_registry_thread(node: &Node) -> Result<bool> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid()?))?;
    let mut names =
        threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("comm")).ok());
    Ok(names.any(|name| name.starts_with("schema-registry")))
}

#[test]
fn schemas_are_served_after_a_crash() -> Result<()> {
    let (mut node, registry) = start(NodeOptions::default())?;
    ensure!(registry.get("/subjects")? == json!([]));
    ensure!(!node.ottla("topic list", "")?.contains("_schemas"), "a read has created the topic");

    let decimal =
        |scale| json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale});
    ensure!(registry.register("t-value", &avro("R", decimal(2)))? == 1);
    ensure!(registry.try_register("t-value", &avro("R", "int"))? == 40901);

    let rescaled = registry.call("POST", "/subjects/t-value/versions", &avro("R", decimal(3)))?;
    ensure!(rescaled.body["id"] == 2 && rescaled.head.contains("ottla-warning: "), "{rescaled:?}");
    node.wait_for_log("User:ANONYMOUS from host = 127.0.0.1 registered version 2", 1)?;

    node.kill9()?;
    node.restart()?;
    ensure!(registry.get("/subjects/t-value/versions")? == json!([1, 2]));
    ensure!(registry.register("other", &avro("R", "int"))? == 3);
    Ok(())
}

#[test]
fn oversized_and_deeply_nested_requests_get_errors() -> Result<()> {
    let (_node, registry) = start(NodeOptions::default())?;

    for (schema_type, schema, expected) in [
        ("AVRO", "[".repeat(500_000), 422),
        ("JSON", "{\"not\":".repeat(100_000), 422),
        ("PROTOBUF", "message M {".repeat(50_000), 422),
        ("JSON", format!("{{\"title\":\"{}\"}}", "x".repeat(2 << 20)), 422),
    ] {
        let body = json!({"schemaType": schema_type, "schema": schema});
        let response = registry.call("POST", "/subjects/s/versions", &body)?;
        ensure!(response.status == expected, "{schema_type}: {response:?}");
    }

    // The response does not wait for a body that is too large.
    let mut stream = registry.connect()?;
    stream.write_all(b"POST /subjects/s/versions HTTP/1.0\r\nContent-Length: 99999999\r\n\r\n")?;
    ensure!(std::io::read_to_string(stream)?.contains("42209"));

    ensure!(registry.register("s", &avro("R", "int"))? == 1);
    Ok(())
}

#[test]
fn broker_without_a_listener_starts_the_registry_only_for_validation() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("produce t", "a\n")?;
    ensure!(!has_registry_thread(&node)?);

    node.ottla("topic alter t --config confluent.value.schema.validation=true", "")?;
    wait_until("the registry's thread", TIMEOUT, || has_registry_thread(&node).unwrap_or(false))
}

#[test]
fn unusable_listener_keeps_the_node_from_starting() -> Result<()> {
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let options = NodeOptions::default().with_property(LISTENER, &taken.local_addr()?.to_string());

    let node = formatted_node(options.clone())?;
    let result = run_ottla(&["server", &properties_path(&node)])?;
    ensure!(result.code != Some(0) && result.stderr.contains(LISTENER), "{}", result.stderr);

    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let node = formatted_node(options.with_property("authorizer.class.name", authorizer))?;
    for command in [&["server"][..], &["config", "check"]] {
        let result = run_ottla(&[command, &[&properties_path(&node)]].concat())?;
        let output = result.stdout + &result.stderr;
        ensure!(result.code != Some(0) && output.contains("security.listener.name"), "{output}");
    }
    Ok(())
}
