//! A stalled partition or a lack of space does not stop the work that could proceed.

use anyhow::{Result, ensure};
use ottla_client::{Client, ClientOptions, HostPort, OutgoingRecord, Producer, ProducerOptions};
use ottla_testkit::{Node, Signal, wait_until};

use super::{TIMEOUT, options, ottla, start_cluster};
use crate::support::create_assigned_topic;

async fn begin_transaction(node: &Node, topic: &str) -> Result<Producer> {
    let client = Client::new(ClientOptions::new(HostPort::parse_list(node.bootstrap())?));
    let mut options = ProducerOptions::default();
    options.transactional_id = Some(topic.into());

    let mut producer = Producer::new(client, options);
    let record = OutgoingRecord { value: Some("a".into()), ..Default::default() };
    producer.send(topic, record).await?.await??;
    Ok(producer)
}

#[test]
fn stalled_marker_does_not_delay_the_commit_on_another_topic() -> Result<()> {
    let (_controller, mut brokers) = start_cluster(2, &options("request.timeout.ms=600000"))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__transaction_state", "11", "")?;
    create_assigned_topic(leader.bootstrap(), "stalled", "11:12", "min.insync.replicas=2")?;
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;

    let runtime = tokio::runtime::Runtime::new()?;
    let mut stalled = runtime.block_on(begin_transaction(leader, "stalled"))?;
    let mut healthy = runtime.block_on(begin_transaction(leader, "t"))?;
    follower.process()?.signal(Signal::STOP)?;
    runtime.block_on(stalled.commit())?;
    runtime.block_on(healthy.commit())?;

    let consume = "consume t --from-beginning --exit-at-end -X isolation.level=read_committed";
    wait_until("the commit", TIMEOUT, || ottla(leader, consume, "").is_ok_and(|it| it == "a\n"))
}
