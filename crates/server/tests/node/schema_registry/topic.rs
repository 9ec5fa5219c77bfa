//! `_schemas`: its protection, its takeover, and the writes of several brokers.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_protocol::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::{AlterConfigsRequest, AlterConfigsResponse, ApiKey};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{NodeKind, NodeOptions, Role, free_address, wait_until};
use ottla_types::{ErrorCode, Offset, Timestamp};
use serde_json::{Value, json};

use super::{LISTENER, RawProducer, Registry, TIMEOUT, avro, start};
use crate::support::{node_set, run_line};

/// A batch with Confluent's record for version 1 of subject `old`.
fn foreign_batch(id: i32, base_offset: u64) -> Result<Bytes> {
    let key = json!({"keytype": "SCHEMA", "subject": "old", "version": 1, "magic": 1});
    let value =
        json!({"subject": "old", "version": 1, "id": id, "schema": "\"int\"", "deleted": false});

    let mut batch = BatchBuilder::new(Compression::None).base_offset(Offset(base_offset));
    batch.push_pair(
        Timestamp(1),
        Some(key.to_string().as_bytes()),
        Some(value.to_string().as_bytes()),
    );
    Ok(batch.build()?)
}

#[test]
fn managed_topic_rejects_whatever_could_lose_a_schema() -> Result<()> {
    let (node, registry) = start(NodeOptions::default())?;
    registry.register("s", &avro("R", "int"))?;

    for (line, expected) in [
        ("topic delete _schemas --yes", "hand-back"),
        ("topic alter _schemas --partitions 2", "hand-back"),
        ("topic alter _schemas --config cleanup.policy=compact,delete", "cleanup.policy=compact"),
        ("topic alter _schemas --config unclean.leader.election.enable=true", "enable=false"),
        ("topic alter _schemas --config confluent.key.schema.validation=true", "validation=false"),
        ("topic trim _schemas --before end --yes", "POLICY_VIOLATION"),
        (
            "topic create t -c cleanup.policy=compact -c ottla.schema.registry.managed=true",
            "_schemas",
        ),
    ] {
        let result = run_line(node.bootstrap(), line, "")?;
        ensure!(
            result.code != Some(0) && result.stderr.contains(expected),
            "{line}: {}",
            result.stderr
        );
    }

    let policy = AlterableConfig { name: "cleanup.policy".into(), value: Some("compact".into()) };
    let resource = AlterConfigsResource {
        resource_type: 2,
        resource_name: "_schemas".into(),
        configs: vec![policy],
    };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };

    let mut producer = RawProducer::connect(node.bootstrap())?;
    producer.send_request(ApiKey::AlterConfigs, 1, &request)?;
    let replaced: AlterConfigsResponse = producer.receive_response(1)?;
    ensure!(replaced.responses[0].error_code == ErrorCode::PolicyViolation.code(), "{replaced:?}");

    // The log ends at offset 1, so only a base offset of 2 meets the condition.
    for (base_offset, expected) in [
        (0, ErrorCode::InvalidTopicException),
        (1, ErrorCode::OffsetOutOfRange),
        (3, ErrorCode::OffsetOutOfRange),
        (2, ErrorCode::None),
        (2, ErrorCode::OffsetOutOfRange),
    ] {
        let result = producer.produce("_schemas", foreign_batch(7, base_offset)?)?;
        ensure!(result.error_code == expected.code(), "base offset {base_offset}: {result:?}");
    }
    Ok(())
}

#[test]
fn existing_topic_is_read_only_until_it_is_managed() -> Result<()> {
    let (node, registry) = start(NodeOptions::default())?;
    node.ottla("topic create _schemas -p 1 -c cleanup.policy=compact", "")?;

    let mut producer = RawProducer::connect(node.bootstrap())?;
    let conditional = producer.produce("_schemas", foreign_batch(41, 1)?)?;
    ensure!(conditional.error_code == ErrorCode::InvalidRecord.code(), "{conditional:?}");
    ensure!(producer.produce("_schemas", foreign_batch(41, 0)?)?.error_code == 0);

    ensure!(registry.get("/schemas/ids/41")?["schema"] == "\"int\"");
    ensure!(registry.register("old", &json!({"schema": "\"int\""}))? == 41);
    ensure!(registry.try_register("new", &avro("R", "int"))? == 42205);

    node.ottla("topic alter _schemas --config ottla.schema.registry.managed=true", "")?;
    wait_until("the takeover", TIMEOUT, || {
        registry.get("/ottla/status").is_ok_and(|status| status["managed"] == true)
    })?;
    ensure!(registry.register("new", &avro("R", "int"))? == 42);
    Ok(())
}

#[test]
fn brokers_that_register_at_once_agree_and_serve_known_ids_without_a_leader() -> Result<()> {
    let options =
        NodeOptions::default().with_property("ottla.schema.registry.replication.factor", "3");
    let mut nodes = node_set(3, Role::Combined, &options).format()?;

    let mut registries = Vec::new();
    for node in nodes.iter_mut() {
        let address = free_address()?;
        node.set_property(LISTENER, &address)?;
        registries.push(Registry::at(&address));
    }
    std::thread::scope(|scope| {
        let starts =
            Vec::from_iter(nodes.iter_mut().map(|it| scope.spawn(|| it.start_as(NodeKind::Ottla))));
        starts.into_iter().try_for_each(|start| start.join().unwrap().map(drop))
    })?;
    registries[0].ok("PUT", "/config", &json!({"compatibility": "NONE"}))?;

    let register_ten = |broker: usize| {
        let register = |number| {
            let id =
                registries[broker].register("s", &avro(&format!("R{broker}_{number}"), "int"))?;
            registries[(broker + 1) % 3].get(&format!("/schemas/ids/{id}"))?;
            Ok(id)
        };
        (0..10).map(register).collect::<Result<Vec<_>>>()
    };
    let ids = std::thread::scope(|scope| {
        let writers = [0, 1, 2].map(|broker| scope.spawn(move || register_ten(broker)));
        writers.into_iter().map(|it| it.join().unwrap()).collect::<Result<Vec<_>>>()
    })?;

    ensure!(BTreeSet::from_iter(ids.concat()) == (1..=30).collect(), "{ids:?}");
    for registry in &registries {
        ensure!(registry.get("/subjects/s/versions")? == Value::from_iter(1..=30));
    }

    let described: Value =
        serde_json::from_str(&nodes[0].ottla("partition list _schemas --json", "")?)?;
    let leader = usize::try_from(described[0]["leader"].as_u64().context("no leader")?)? - 1;
    let survivor = (leader + 1) % 3;
    nodes[leader].kill9()?;
    nodes[(leader + 2) % 3].kill9()?;

    let registry = &registries[survivor];
    registry.get("/schemas/ids/30")?;
    ensure!(registry.call("GET", "/schemas/ids/31", &Value::Null)?.status == 503);
    ensure!(registry.register("s", &avro("R0_0", "int"))? == ids[0][0]);
    ensure!(registry.call("GET", "/subjects/unknown/versions", &Value::Null)?.status == 503);
    Ok(())
}
