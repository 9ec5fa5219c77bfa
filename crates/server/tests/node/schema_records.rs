//! Records with schemas from the broker's own registry, in `ottla produce`, `ottla consume` and the console.

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeOptions, free_address, tls_store_path};
use serde_json::{Value, json};

use crate::console::{call, call_with_headers, sign_in};
use crate::security::{PLAIN_LOGIN_MODULE, SecuredNode, plain_client_config};
use crate::support::{check_failure, check_line, run_line, running_node};

const MONEY: &str = r#"{"type":"record","name":"Money","fields":[
    {"name":"amount","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}}]}"#;
const ORDER: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"long"},{"name":"price","type":["null","Money"],"default":null}]}"#;
const KEY: &str = r#"syntax = "proto3"; message Unused {} message Key { string shop = 1; }"#;
const COPY: &str = r#"{"type":"object","properties":{"id":{"type":"integer","maximum":5000}}}"#;

fn with_registry(http: &str) -> Result<NodeOptions> {
    Ok(NodeOptions::default()
        .with_property("ottla.schema.registry.listener", &free_address()?)
        .with_property("ottla.http.listener", http)
        .with_property("ottla.console.mode", "read-write"))
}

/// Writes a file in the node's directory, and returns its path.
fn write_file(node: &Node, name: &str, text: &str) -> Result<String> {
    let path = node.dir().join(name);

    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

fn record_request(topic: &str, offset: u64) -> Value {
    let formats = json!({"key": "auto", "value": "auto"});

    json!({"topic": topic, "partition": 0, "offset": offset.to_string(), "formats": formats, "raw": false})
}

/// A node with the topics `orders` and `copy`, whose schemas have the ids 1 to 4.
fn node_with_schemas(http: &str) -> Result<Node> {
    let node = running_node(with_registry(http)?)?;

    for (subject, name, text) in [
        ("money", "money.avsc", MONEY),
        ("orders-value --reference Money=money:1", "order.avsc", ORDER),
        ("orders-key", "key.proto", KEY),
        ("copy-value --type JSON", "copy.json", COPY),
    ] {
        node.ottla(&format!("schema register {subject} {}", write_file(&node, name, text)?), "")?;
    }
    node.create_topic("orders", 1)?;
    node.create_topic("copy", 1)?;
    Ok(node)
}

#[test]
fn records_of_all_types_are_encoded_decoded_and_copied() -> Result<()> {
    let node = node_with_schemas(&free_address()?)?;
    let run = |line: &str, stdin: &str| check_line(node.bootstrap(), line, stdin, "");
    let produce = "produce orders -K | --value-schema --key-schema --key-message Key";

    // More than one batch of the child process.
    let lines = |rest: &str| {
        String::from_iter((0..1200).map(|id| format!("{{\"shop\":\"a\"}}|{{\"id\":{id}{rest}}}\n")))
    };
    run(produce, &lines(""))?;
    assert_eq!(
        run(r"consume orders --offset :end --decode -f %k|%v\n", "")?,
        lines(r#","price":null"#)
    );
    assert_eq!(
        run("consume orders --offset 1 -n 1 -f %k%v", "")?,
        "\0\0\0\0\x03\x02\x02\n\x01a\0\0\0\0\x02\x02\0"
    );

    let invalid = "{}|{\"id\":9000,\"price\":{\"amount\":1.5}}\n\n{}|{\"id\":1,\"price\":{}}\n{}|{\"id\":2}\n";
    let expected = ["line 3: the value does not match", "field price.amount", "1 record delivered"];
    check_failure("a mismatch", &run_line(node.bootstrap(), produce, invalid)?, 2, &expected)?;

    let decoded = run("consume orders --offset 1199:end --decode=value --json", "")?;
    let last = r#""value":{"id":9000,"price":{"amount":"1.50"}},"value_schema_id":2,"#;
    ensure!(decoded.contains(last), "{decoded}");

    let copied = run_line(node.bootstrap(), "produce copy --input json --value-schema", &decoded)?;
    check_failure("a copy", &copied, 2, &["line 2: the value does not match subject copy-value"])?;
    assert_eq!(run("consume copy --offset :end --decode", "")?, "{\"id\":1199,\"price\":null}\n");
    Ok(())
}

#[test]
fn a_record_that_is_not_decoded_is_reported_or_left_uncommitted() -> Result<()> {
    let http = free_address()?;
    let node = node_with_schemas(&http)?;
    let records = [
        json!({"value": "plain"}),
        json!({"value": "\0\0\0\0\x63x"}),
        json!({"value": "\x0e\0", "headers": [["__value_schema_id", "\0\0\0\0\x02"]]}),
    ];
    node.ottla("produce orders --input json", &records.map(|it| it.to_string()).join("\n"))?;

    let line = json!({"value": r#"{"id":8}"#}).to_string();
    let schema = json!({"subject": "orders-value"});
    call(&http, "produce", &json!({"topic": "orders", "line": line, "valueSchema": schema}))?;
    let shown = call(&http, "record", &record_request("orders", 2))?;
    assert_eq!(shown["value"]["text"], r#"{"id":7,"price":null}"#, "{shown}");

    let consume = "consume orders --group g --from-beginning --exit-at-end --decode";
    let closed = format!("{consume} --registry http://{}", free_address()?);
    check_failure("no registry", &run_line(node.bootstrap(), &closed, "")?, 4, &["unreachable"])?;

    let result = run_line(node.bootstrap(), consume, "")?;
    check_failure("an unknown id", &result, 3, &["offset 1 of orders-0: schema 99", "1 record"])?;
    assert_eq!(
        result.stdout,
        "plain\n\0\0\0\0\x63x\n{\"id\":7,\"price\":null}\n{\"id\":8,\"price\":null}\n"
    );
    Ok(())
}

#[test]
fn the_same_id_is_decoded_in_the_context_of_each_topic() -> Result<()> {
    let http = free_address()?;
    let node = node_with_schemas(&http)?;
    let run = |line: &str, stdin: &str| check_line(node.bootstrap(), line, stdin, "");

    // They get the ids 1 and 2 again.
    let money = r#"{"type":"record","name":"Money","fields":[{"name":"cents","type":"int"}]}"#;
    for (subject, text) in [("money", money), ("c-value --reference Money=money:1", ORDER)] {
        let file = write_file(&node, "prod.avsc", text)?;
        node.ottla(&format!("schema register :.prod:{subject} {file}"), "")?;
    }
    node.create_topic("c", 1)?;

    let records = [
        ("orders", "orders-value", r#"{"id":1,"price":{"amount":"0.05"}}"#),
        ("c", ":.prod:c-value", r#"{"id":1,"price":{"cents":5}}"#),
    ];
    for (topic, subject, json) in records {
        run(&format!("produce {topic} --value-schema={subject}"), json)?;

        let shown = call(&http, "record", &record_request(topic, 0))?;
        assert_eq!(shown["value"]["text"], json, "{shown}");
    }

    let consumed = run("consume orders c --offset :end --decode", "")?;
    ensure!(records.iter().all(|(_, _, json)| consumed.contains(json)), "{consumed}");
    Ok(())
}

#[test]
fn a_ca_file_keeps_the_client_certificate_and_unused_configs_are_named() -> Result<()> {
    let options = with_registry(&free_address()?)?.with_properties(&[
        ("ssl.keystore.location", &tls_store_path("server.jks")),
        ("ssl.keystore.password", "secret"),
        ("ssl.key.password", "key-secret"),
        ("ssl.truststore.location", &tls_store_path("trust.jks")),
        ("ssl.truststore.password", "secret"),
        ("ssl.client.auth", "required"),
    ]);
    let node = SecuredNode::start("SSL", options)?;

    let ca = tls_store_path("ca.pem");
    let client = tls_store_path("client.pem");
    let settings = format!(
        "security.protocol=SSL\nssl.ca.location={ca}\nssl.key.location={client}\nssl.certificate.location={client}"
    );
    let config = node.write_client_config("client", &[&settings])?;
    let run = |line: &str| node.run(&config, &Vec::from_iter(line.split(' ')), "");

    check_failure("a CA file", &run(&format!("schema list --registry-ca-file {ca}"))?, 0, &[])?;

    let address = free_address()?;
    let other = run(&format!(
        "schema list -r http://{address} -X schema.registry.url=http://{address}/a -X basic.auth.user.info=a:b"
    ))?;
    check_failure("another registry", &other, 4, &["are not used: basic.auth.user.info;"])
}

#[test]
fn the_console_encodes_only_with_the_external_subjects_that_a_user_sees() -> Result<()> {
    let registry = free_address()?;
    let options = NodeOptions::default().with_property("ottla.schema.registry.listener", &registry);
    let external = running_node(options)?;
    let file = write_file(&external, "money.avsc", MONEY)?;
    for subject in ["t-value", "payroll-value"] {
        external.ottla(&format!("schema register {subject} {file}"), "")?;
    }

    let http = free_address()?;
    let users = format!("{PLAIN_LOGIN_MODULE} required username=ada password=hush user_ada=hush;");
    let options = with_registry(&http)?.with_properties(&[
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        ("listener.name.clients.plain.sasl.jaas.config", &users),
        ("ottla.console.schema.registry.url", &format!("http://{registry}")),
    ]);
    let node = SecuredNode::start("SASL_PLAINTEXT", options)?;
    let config =
        node.write_client_config("ada", &[&plain_client_config("ada", "hush").join("\n")])?;
    check_failure("a topic", &node.run(&config, &["topic", "create", "t"], "")?, 0, &[])?;

    let cookie = sign_in(&http, "ada", "hush")?;
    for (subject, expected) in [("t-value", "field amount"), ("payroll-value", "may not see it")] {
        let request =
            json!({"topic": "t", "line": r#"{"value":"{}"}"#, "valueSchema": {"subject": subject}});
        let error = call_with_headers(&http, "produce", &cookie, &request).unwrap_err();

        ensure!(error.to_string().contains(expected), "{subject}: {error}");
    }
    Ok(())
}

#[test]
fn each_user_sees_only_the_schemas_that_the_acls_allow() -> Result<()> {
    let http = free_address()?;
    let users = format!(
        "{PLAIN_LOGIN_MODULE} required username=admin password=hush user_admin=hush user_ada=hush;"
    );
    let options = with_registry(&http)?.with_properties(&[
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        ("listener.name.clients.plain.sasl.jaas.config", &users),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:admin;User:ANONYMOUS"),
    ]);
    let node = SecuredNode::start("SASL_PLAINTEXT", options)?;
    let run = |user: &str, line: &str, stdin: &str| {
        let config =
            node.write_client_config(user, &[&plain_client_config(user, "hush").join("\n")])?;
        node.run(&config, &Vec::from_iter(line.split(' ')), stdin)
    };

    for (line, stdin) in [
        (
            &*format!("schema register t-value {}", write_file(&node.node, "a.avsc", r#""int""#)?),
            "",
        ),
        (&format!("schema register secret {}", write_file(&node.node, "b.avsc", r#""long""#)?), ""),
        ("topic create t -p 1", ""),
        ("acl grant ada read --topic t", ""),
        ("produce t --value-schema", "1"),
        ("produce t --value-schema=secret:1", "2"),
    ] {
        check_failure(line, &run("admin", line, stdin)?, 0, &[])?;
    }

    let consumed = run("ada", "consume t --offset :end --decode", "")?;
    check_failure("ada", &consumed, 3, &["offset 1 of t-0: schema 2"])?;
    assert_eq!(consumed.stdout, "1\n\0\0\0\0\x02\x04\n");

    // The admin goes first, and so fills any cache.
    for (user, expected) in [("admin", ["avro", "avro"]), ("ada", ["avro", "hex"])] {
        let cookie = sign_in(&http, user, "hush")?;

        for (offset, format) in (0..).zip(expected) {
            let shown = call_with_headers(&http, "record", &cookie, &record_request("t", offset))?;
            assert_eq!(shown["value"]["format"], format, "{user}: {shown}");
        }
    }
    Ok(())
}
