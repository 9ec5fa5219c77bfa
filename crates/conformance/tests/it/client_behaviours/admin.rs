//! Requests that UIs, Connect, Streams and other applications send at startup.

use anyhow::{Context, Result, ensure};
use ottla_conformance::{ensure_java, run_tool};
use ottla_testkit::NodeOptions;
use serde_json::{Value as Json, json};

use super::Fixture;

/// Materialize, Debezium, Kafbat and others read these broker configs.
#[test]
fn broker_configs_include_those_that_applications_read() -> Result<()> {
    let mut fixture =
        Fixture::start_with(NodeOptions::default().with_property("num.partitions", "3"))?;
    let response = fixture.send(r#"DescribeConfigs 4 {"resources": [{"resourceType": 4, "resourceName": "1"}], "includeSynonyms": true, "includeDocumentation": true}"#)?;
    let configs = response["results"][0]["configs"].as_array().cloned().context("configs")?;
    let value = |name: &str| {
        let found = configs.iter().find(|config| config["name"] == json!(name));
        found.map(|config| config["value"].clone())
    };
    let expected = [
        ("num.partitions", "3"),
        ("default.replication.factor", "1"),
        ("delete.topic.enable", "true"),
        ("auto.create.topics.enable", "true"),
        ("log.retention.hours", "168"),
        ("log.retention.bytes", "-1"),
        ("log.cleanup.policy", "delete"),
        ("message.max.bytes", "1048588"),
        ("min.insync.replicas", "1"),
        ("compression.type", "producer"),
    ];
    for (name, expected_value) in expected {
        ensure!(value(name) == Some(json!(expected_value)), "{name}: {:?}", value(name));
    }
    // Configs with the prefix `ottla.` do not exist in Kafka.
    let is_kafka_config =
        |config: &&Json| !config["name"].as_str().is_some_and(|n| n.starts_with("ottla."));
    for config in configs.iter().filter(is_kafka_config) {
        let attributes = [&config["configSource"], &config["configType"], &config["isSensitive"]];
        ensure!(attributes.iter().all(|kind| !kind.is_null()), "{config}");
        ensure!(config["configType"] != 0, "unknown config type: {config}");
    }
    Ok(())
}

#[test]
fn every_topic_config_is_described() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, r#"{"name": "retention.ms", "value": "777"}"#)?;
    let response = fixture.send(r#"DescribeConfigs 4 {"resources": [{"resourceType": 2, "resourceName": "t"}], "includeSynonyms": true, "includeDocumentation": true}"#)?;
    let configs = response["results"][0]["configs"].as_array().cloned().context("configs")?;
    ensure!(configs.len() >= 30, "{}", configs.len());
    for config in &configs {
        let is_overridden = config["name"] == "retention.ms";
        // Config source 1 is DYNAMIC_TOPIC_CONFIG, which only the overridden config may have.
        ensure!((config["configSource"] == 1) == is_overridden, "{config}");
        ensure!(config["documentation"].as_str().is_some_and(|text| !text.is_empty()), "{config}");
        ensure!(!is_overridden || config["value"] == "777", "{config}");
    }
    Ok(())
}

/// KIP-464: a partition count or replication factor of -1 selects the broker's default. `validateOnly` creates nothing,
/// and a created topic appears in the metadata.
#[test]
fn topics_use_the_broker_defaults() -> Result<()> {
    let mut fixture =
        Fixture::start_with(NodeOptions::default().with_property("num.partitions", "4"))?;
    let request = |name: &str, validate: bool| {
        format!(
            r#"CreateTopics 7 {{"topics": [{{"name": "{name}", "numPartitions": -1, "replicationFactor": -1}}], "timeoutMs": 20000, "validateOnly": {validate}}}"#
        )
    };
    let numbers = |response: &Json| {
        let topic = &response["topics"][0];
        json!([topic["errorCode"], topic["numPartitions"], topic["replicationFactor"]])
    };
    let validated = fixture.send(&request("t", true))?;
    ensure!(numbers(&validated) == json!([0, 4, 1]), "{validated}");
    let created = fixture.send(&request("t", false))?;
    ensure!(numbers(&created) == json!([0, 4, 1]), "{created}");
    ensure!(created["topics"][0]["configs"].as_array().is_some_and(|c| c.len() >= 30), "{created}");
    let metadata = fixture
        .send("Metadata 12 {\"topics\": [{\"name\": \"t\"}]}\n  until topics[0].errorCode = 0")?;
    ensure!(metadata["topics"][0]["partitions"].as_array().map(Vec::len) == Some(4), "{metadata}");
    let again = fixture.send(&request("t", false))?;
    let message = again["topics"][0]["errorMessage"].as_str().unwrap_or_default();
    ensure!(again["topics"][0]["errorCode"] == 36 && message.contains("'t'"), "{again}");
    let many = fixture.send(r#"CreateTopics 7 {"topics": [{"name": "many", "numPartitions": 1, "replicationFactor": 5}, {"name": "fine", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000}"#)?;
    let code = |name: &str| {
        let topics = many["topics"].as_array().into_iter().flatten();
        topics.clone().find(|t| t["name"] == json!(name)).map(|t| t["errorCode"].clone())
    };
    ensure!((code("many"), code("fine")) == (Some(json!(38)), Some(json!(0))), "{many}");
    Ok(())
}

#[test]
fn configs_are_appended_to_and_subtracted_from() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let change = |fixture: &mut Fixture, operation: u8, value: &str| -> Result<Json> {
        let response = fixture.send(&format!(r#"IncrementalAlterConfigs 1 {{"resources": [{{"resourceType": 2, "resourceName": "t", "configs": [{{"name": "cleanup.policy", "configOperation": {operation}, "value": "{value}"}}]}}]}}"#))?;
        Ok(response["responses"][0]["errorCode"].clone())
    };
    let wait_for_policy = |fixture: &mut Fixture, expected_value: &str| {
        fixture.send(&format!("DescribeConfigs 4 {{\"resources\": [{{\"resourceType\": 2, \"resourceName\": \"t\", \"configurationKeys\": [\"cleanup.policy\"]}}]}}\n  until results[0].configs[0].value = \"{expected_value}\""))
    };
    assert_eq!(change(&mut fixture, 2, "compact")?, 0);
    wait_for_policy(&mut fixture, "delete,compact")?;
    assert_eq!(change(&mut fixture, 2, "compact")?, 0, "appending a value twice");
    wait_for_policy(&mut fixture, "delete,compact")?;
    assert_eq!(change(&mut fixture, 3, "delete")?, 0);
    wait_for_policy(&mut fixture, "compact")?;
    assert_eq!(change(&mut fixture, 3, "delete")?, 0, "subtracting an absent value");
    wait_for_policy(&mut fixture, "compact")?;
    Ok(())
}

#[test]
fn topic_names_have_up_to_249_characters() -> Result<()> {
    let mut fixture = Fixture::start()?;
    let longest = "n".repeat(249);
    fixture.create_topic(&longest, 1, "")?;
    ensure!(fixture.produce(&longest, "batch:")?["errorCode"] == 0);
    for bad in [&format!("{longest}n") as &str, "", ".", "..", "a b", "\u{fc}", "a/b", "a\u{0}"] {
        let topic = json!({"topics": [{"name": bad, "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000});
        let rejected = fixture.send(&format!("CreateTopics 7 {topic}"))?;
        ensure!(rejected["topics"][0]["errorCode"] == 17, "{bad:?}: {rejected}");
        // A Metadata request with auto-creation does not create the topic either.
        let request = json!({"topics": [{"name": bad}], "allowAutoTopicCreation": true});
        let metadata = fixture.send(&format!("Metadata 9 {request}"))?;
        ensure!(metadata["topics"][0]["errorCode"] == 17, "{bad:?}: {metadata}");
    }
    Ok(())
}

/// Entire pages of AKHQ, Kpow and other UIs fail if any broker does not respond to DescribeLogDirs.
#[test]
fn log_dirs_are_described_in_every_version() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 2, "")?;
    fixture.produce("t", "batch:size=5000")?;
    for version in 1..=4 {
        let response = fixture.send(&format!(r#"DescribeLogDirs {version} {{"topics": null}}"#))?;
        let dirs = response["results"].as_array().cloned().context("directories")?;
        ensure!(dirs.len() == 1 && dirs[0]["errorCode"] == 0, "{response}");
        let topics = dirs[0]["topics"].as_array().cloned().unwrap_or_default();
        let topic = topics.iter().find(|t| t["name"] == "t").context("the topic is missing")?;
        let size = |index: i64| {
            let partitions = topic["partitions"].as_array().into_iter().flatten();
            let mut found = partitions.filter(|p| p["partitionIndex"] == json!(index));
            found.next().and_then(|p| p["partitionSize"].as_i64())
        };
        ensure!(size(0).is_some_and(|size| size > 5000) && size(1) == Some(0), "{response}");
        if version == 4 {
            let bytes = |name: &str| dirs[0][name].as_i64().unwrap_or(-1);
            ensure!(bytes("totalBytes") >= bytes("usableBytes"), "{response}");
            ensure!(bytes("usableBytes") > 0, "{response}");
        }
        let missing = format!(
            r#"DescribeLogDirs {version} {{"topics": [{{"topic": "missing", "partitions": [0]}}]}}"#
        );
        let response = fixture.send(&missing)?;
        ensure!(response["results"][0]["errorCode"] == 0, "{response}");
        ensure!(response["results"][0]["topics"] == json!([]), "{response}");
    }
    Ok(())
}

/// UIs detect ACL support with DescribeAcls: they expect SECURITY_DISABLED, not an empty list or a closed connection.
#[test]
fn acl_requests_without_an_authorizer_return_security_disabled() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::start()?;
    let any = r#""resourceTypeFilter": 1, "resourceNameFilter": null, "patternTypeFilter": 1, "principalFilter": null, "hostFilter": null, "operation": 1, "permissionType": 1"#;
    let described = fixture.send(&format!("DescribeAcls 3 {{{any}}}"))?;
    ensure!(described["errorCode"] == 54 && described["resources"] == json!([]), "{described}");
    let deleted = fixture.send(&format!("DeleteAcls 3 {{\"filters\": [{{{any}}}, {{{any}}}]}}"))?;
    let error_codes = |response: &Json, list: &str| {
        let all = response[list].as_array().cloned().unwrap_or_default();
        all.iter().map(|result| result["errorCode"].clone()).collect::<Json>()
    };
    ensure!(error_codes(&deleted, "filterResults") == json!([54, 54]), "{deleted}");
    let created = fixture.send(r#"CreateAcls 3 {"creations": [{"resourceType": 2, "resourceName": "t", "resourcePatternType": 3, "principal": "User:u", "host": "*", "operation": 3, "permissionType": 3}]}"#)?;
    ensure!(error_codes(&created, "results") == json!([54]), "{created}");
    let tool =
        run_tool("kafka-acls", &["--bootstrap-server", fixture.node.bootstrap(), "--list"], "")?;
    let output = format!("{}{}", tool.stdout, tool.stderr);
    ensure!(output.contains("SecurityDisabledException: No Authorizer is configured"), "{output}");
    Ok(())
}

#[test]
fn cluster_reports_its_controller_and_metadata_version() -> Result<()> {
    let mut fixture = Fixture::start()?;
    let cluster =
        fixture.send(r#"DescribeCluster 1 {"includeClusterAuthorizedOperations": true}"#)?;
    ensure!(cluster["controllerId"] == 1 && cluster["brokers"][0]["brokerId"] == 1, "{cluster}");
    // Without an authorizer all operations are allowed, so the bits are positive. `i32::MIN` would mean "not
    // requested".
    ensure!(
        cluster["clusterAuthorizedOperations"].as_i64().is_some_and(|bits| bits > 0),
        "{cluster}"
    );
    let id = cluster["clusterId"].as_str().unwrap_or_default().to_string();
    ensure!(id.len() == 22, "{cluster}");
    for version in 1..=12 {
        let metadata = fixture.send(&format!("Metadata {version} {{\"topics\": []}}"))?;
        ensure!(metadata["controllerId"] == 1, "{metadata}");
        ensure!(version < 2 || metadata["clusterId"] == json!(id), "{metadata}");
    }
    let versions = fixture
        .send(r#"ApiVersions 3 {"clientSoftwareName": "habits", "clientSoftwareVersion": "1"}"#)?;
    let features = versions["finalizedFeatures"].as_array().cloned().unwrap_or_default();
    let metadata = features.iter().find(|feature| feature["name"] == "metadata.version");
    ensure!(metadata.is_some_and(|f| f["maxVersionLevel"].as_i64() >= Some(25)), "{versions}");
    Ok(())
}

/// Other requests that Kafbat, Console, Cruise Control and rpk send. Unsupported APIs must not be advertised.
#[test]
fn requests_from_uis_succeed() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let requests = [
        (
            r#"ElectLeaders 2 {"electionType": 0, "topicPartitions": null, "timeoutMs": 20000}"#,
            "errorCode",
        ),
        (
            r#"DescribeQuorum 2 {"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]}"#,
            "errorCode",
        ),
        (r#"DescribeClientQuotas 1 {"components": [], "strict": false}"#, "errorCode"),
        ("DescribeUserScramCredentials 0 {}", "errorCode"),
        ("ListGroups 5 {}\n  until errorCode = 0", "errorCode"),
        ("ListConfigResources 1 {}", "errorCode"),
    ];
    for (request, field) in requests {
        let response = fixture.send(request)?;
        ensure!(response[field] == 0, "{request}: {response}");
    }
    let producers = fixture
        .send(r#"DescribeProducers 0 {"topics": [{"name": "t", "partitionIndexes": [0]}]}"#)?;
    ensure!(producers["topics"][0]["partitions"][0]["errorCode"] == 0, "{producers}");
    let described = fixture.send(
        r#"DescribeTopicPartitions 0 {"topics": [{"name": "t"}], "responsePartitionLimit": 10}"#,
    )?;
    ensure!(described["topics"][0]["errorCode"] == 0, "{described}");
    Ok(())
}
