//! Produce requests whose connection closes before they have a response.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, free_address, http_get, wait_until};

use crate::raw_producer::{RawProducer, produce_frame};
use crate::support::running_node;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The same step counts a request and charges it to the quotas.
#[test]
fn written_requests_are_counted_once_although_the_producer_has_left() -> Result<()> {
    const REQUESTS: &str =
        "kafka_network_requestmetrics_requests_total{request=\"Produce\",version=\"8\"} 4";

    simulated!();

    let http = free_address()?;
    let mut node =
        Node::prepare(NodeOptions::default().with_property("ottla.http.listener", &http))?;
    node.delay_syncs(Duration::from_millis(100));
    node.format(NodeKind::Ottla)?;
    node.start_as(NodeKind::Ottla)?;
    node.ottla("topic create t -p 1", "")?;

    let mut producer = RawProducer::connect(node.bootstrap(), 1, 1)?;
    producer.send()?;
    ensure!(producer.receive()?[0].error_code == 0);

    producer.frame = producer.frame.repeat(3);
    producer.send()?;
    drop(producer);

    wait_until("all four requests to be counted", TIMEOUT, || {
        http_get(&http, "/metrics").is_ok_and(|(_, text)| text.lines().any(|line| line == REQUESTS))
    })
}

#[test]
fn request_behind_one_that_closes_the_connection_is_not_written() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    node.ottla("topic create t -p 1", "")?;

    let mut producer = RawProducer::connect(node.bootstrap(), 1, 1)?;
    producer.frame = [produce_frame(1, None)?, producer.frame].concat();
    producer.send()?;
    ensure!(producer.receive().is_err(), "a request with null records got a response");

    let mut next = RawProducer::connect(node.bootstrap(), 1, 1)?;
    next.send()?;
    let result = &next.receive()?[0];
    ensure!(result.error_code == 0 && result.base_offset == 0, "{result:?}");
    Ok(())
}
