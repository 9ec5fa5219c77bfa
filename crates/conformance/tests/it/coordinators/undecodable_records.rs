//! What each coordinator does with a record of an unknown type, and with a corrupt record.

use std::io::Write as _;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_conformance::script::ScriptRunner;
use ottla_coordinator::{Record, Writer};
use ottla_record::{Batches, Compression};
use ottla_testkit::{Node, NodeKind, NodeOptions, free_address, http_get, wait_until};
use ottla_types::Timestamp;

use super::{NOT_COORDINATOR, TIMEOUT};

const PARTITIONS: [&str; 3] =
    ["__consumer_offsets-0", "__share_group_state-0", "__transaction_state-0"];

/// Writes a record through each coordinator, and expects the error code `CODE`.
const SCRIPT: &str = r#"
Metadata 12 {"topics": [{"name": "t"}], "allowAutoTopicCreation": true}
  until topics[0].errorCode = 0
  keep t = topics[0].topicId
FindCoordinator 6 {"keyType": 0, "coordinatorKeys": ["g"]}
FindCoordinator 6 {"keyType": 1, "coordinatorKeys": ["x"]}
FindCoordinator 6 {"keyType": 2, "coordinatorKeys": ["s:{t}:0"]}
OffsetCommit 8 {"groupId": "g", "topics": [{"name": "t", "partitions": [{"committedOffset": 1}]}]}
  until topics[0].partitions[0].errorCode = CODE
InitProducerId 4 {"transactionalId": "x", "transactionTimeoutMs": 60000}
  until errorCode = CODE
InitializeShareGroupState 0 {"groupId": "s", "topics": [{"topicId": "{t}", "partitions": [{}]}]}
  until results[0].partitions[0].errorCode = CODE
"#;

#[test]
fn unknown_type_is_reported_and_corrupt_record_fails_the_load() -> Result<()> {
    let http = free_address()?;
    let options = NodeOptions::default()
        .with_property("ottla.http.listener", &http)
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("transaction.state.log.num.partitions", "1")
        .with_property("share.coordinator.state.topic.num.partitions", "1");
    let mut node = Node::start(NodeKind::Ottla, options)?;
    let check = |node: &Node, code: i16, skipped: u32, failed: u32| -> Result<()> {
        for kind in ["group", "share", "transaction"] {
            for (name, value) in [("skipped_records", skipped), ("failed_partitions", failed)] {
                let line = format!("ottla_coordinator_{name}{{coordinator=\"{kind}\"}} {value}");
                wait_until(&line, TIMEOUT, || {
                    http_get(&http, "/metrics").is_ok_and(|it| it.1.contains(&line))
                })?;
            }
        }
        ScriptRunner::connect(node)?.run(&SCRIPT.replace("CODE", &code.to_string())).map(drop)
    };
    check(&node, 0, 0, 0)?;
    restart_with_record(&mut node, &[0, 99])?;
    check(&node, 0, 1, 0)?;
    restart_with_record(&mut node, &[0, 0])?;
    check(&node, NOT_COORDINATOR, 2, 1)?;
    node.stop()?;
    let mut file = std::fs::File::options().append(true).open(node.properties_file())?;
    writeln!(file, "ottla.coordinator.skip.undecodable.partitions={}", PARTITIONS.join(","))?;
    node.restart()?;
    check(&node, 0, 2, 0)
}

/// Appends a record with this key to each partition, and waits for an error with its partition and offset.
fn restart_with_record(node: &mut Node, key: &'static [u8]) -> Result<()> {
    node.kill9()?;
    let (record, mut errors) = ([Record { key: Bytes::from_static(key), value: None }], Vec::new());
    for partition in PARTITIONS {
        let path = node.data_dir().join(format!("{partition}/{:020}.log", 0));
        let last = Batches::new(std::fs::read(&path)?.into()).last().context("empty log")??;
        let offset = last.header().next_offset();
        let mut batch =
            Writer::Coordinator.batch(&record, Compression::None, Timestamp(1))?.to_vec();
        // The checksum covers neither the base offset nor the leader epoch.
        batch[..8].copy_from_slice(&offset.to_wire().to_be_bytes());
        batch[12..16].copy_from_slice(&last.bytes()[12..16]);
        std::fs::File::options().append(true).open(path)?.write_all(&batch)?;
        errors.push(format!("partition={partition} offset={offset} reason="));
    }
    node.restart()?;
    let process = node.process()?;
    let logged =
        wait_until("the errors", TIMEOUT, || errors.iter().all(|it| process.output().contains(it)));
    ensure!(logged.is_ok(), "{errors:?} are not in\n{}", process.output_tail());
    Ok(())
}
