//! The producer epochs that fence zombies and delayed requests, and transactions that a coordinator's crash interrupts.

use anyhow::{Result, ensure};
use ottla_client::{Client, ClientOptions, HostPort, OutgoingRecord, Producer, ProducerOptions};
use ottla_protocol::{AddOffsetsToTxnRequest, EndTxnRequest, InitProducerIdRequest};
use ottla_sim_os::LinkState;
use ottla_types::{ErrorCode, PartitionIndex};

use super::{
    BlockingConnection, REACTION_TIME, advance, ensure_code, options, set_link, start_cluster,
    start_on_host,
};
use crate::support::{create_assigned_topic, running_node};

#[test]
fn initialization_commit_and_timeout_each_fence_the_previous_epoch() -> Result<()> {
    simulated!(only);

    let node =
        running_node(options("transaction.abort.timed.out.transaction.cleanup.interval.ms=500"))?;
    for topic in ["__consumer_offsets", "__transaction_state"] {
        create_assigned_topic(node.bootstrap(), topic, "1", "")?;
    }

    let client = BlockingConnection::open(&node)?;
    let init = InitProducerIdRequest {
        transactional_id: Some("id".into()),
        transaction_timeout_ms: 3000,
        ..Default::default()
    };
    let zombie = client.retry(&init, |it| it.error_code)?;
    let producer_id = zombie.producer_id;

    let begin = |producer_epoch, expected| {
        let request = AddOffsetsToTxnRequest {
            transactional_id: "id".into(),
            producer_id,
            producer_epoch,
            group_id: "g".into(),
        };
        ensure_code(client.retry(&request, |it| it.error_code)?.error_code, expected)
    };
    let commit = |producer_epoch, expected| {
        let request = EndTxnRequest {
            transactional_id: "id".into(),
            producer_id,
            producer_epoch,
            committed: true,
        };
        let response = client.retry(&request, |it| it.error_code)?;
        ensure_code(response.error_code, expected).map(|()| response.producer_epoch)
    };

    let first = client.retry(&init, |it| it.error_code)?.producer_epoch;
    begin(zombie.producer_epoch, ErrorCode::ProducerFenced)?;
    begin(first, ErrorCode::None)?;

    let second = commit(first, ErrorCode::None)?;
    begin(second, ErrorCode::None)?;
    commit(first, ErrorCode::ProducerFenced)?;

    advance(5 * REACTION_TIME);
    begin(second, ErrorCode::ProducerFenced)
}

#[test]
fn restarted_coordinator_writes_the_missing_marker() -> Result<()> {
    simulated!(only);

    let [_controller, mut coordinator, other] = start_cluster("")?;
    create_assigned_topic(other.bootstrap(), "__transaction_state", "11", "")?;
    create_assigned_topic(other.bootstrap(), "t", "11,12", "")?;

    tokio::runtime::Runtime::new()?.block_on(async {
        let mut options = ProducerOptions::default();
        options.transactional_id = Some("id".to_owned());
        let client = Client::new(ClientOptions::new(HostPort::parse_list(other.bootstrap())?));
        let mut producer = Producer::new(client, options);

        for index in [0, 1] {
            let record =
                OutgoingRecord { partition: Some(PartitionIndex(index)), ..Default::default() };
            producer.send("t", record).await?.await??;
        }

        set_link(11, 12, LinkState::Rejecting)?;
        anyhow::Ok(producer.commit().await?)
    })?;

    advance(REACTION_TIME);
    coordinator.kill9()?;
    set_link(11, 12, LinkState::Open)?;
    start_on_host(&mut coordinator, 11)?;

    // The command waits for open transactions.
    let values = other
        .ottla("consume t --from-beginning --exit-at-end -X isolation.level=read_committed", "")?;
    ensure!(values.lines().count() == 2);
    Ok(())
}
