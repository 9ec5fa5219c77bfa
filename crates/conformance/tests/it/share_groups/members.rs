//! The share consumers of Ottla's client, of librdkafka and of franz-go.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_client::{
    Acknowledgement, Client, ClientOptions, HostPort, ShareConsumer, ShareOptions, SharedRecord,
};
use ottla_conformance::repetitions;
use ottla_testkit::{Node, run_ottla_at, wait_until};
use serde_json::json;
use tokio::task::JoinSet;

use super::{TIMEOUT, options};
use crate::client_matrix::{self, DriverLanguage};

/// Creates a topic with these lines, and a share group of the same name that starts at the earliest offset.
pub(super) fn create_share_group(bootstrap: &str, name: &str, lines: &str) -> Result<()> {
    run_ottla_at(bootstrap, &["topic", "create", name], "")?;
    run_ottla_at(
        bootstrap,
        &["config", "alter", "group", name, "--set", "share.auto.offset.reset=earliest"],
        "",
    )?;
    run_ottla_at(bootstrap, &["produce", name], lines).map(drop)
}

/// Creates a member of the share group named after this topic.
pub(super) fn share_consumer(bootstrap: &str, topic: &str, records: u32) -> Result<ShareConsumer> {
    let mut options = ShareOptions::default();
    (options.max_records, options.is_record_limit, options.max_wait) =
        (records, true, Duration::from_millis(100));
    let client = Client::new(ClientOptions::new(HostPort::parse_list(bootstrap)?));
    Ok(ShareConsumer::new(client, topic, vec![topic.to_owned()], options))
}

/// Polls and compares the records with `expected`, in which `3x2` means offset 3 with a delivery count of 2.
pub(super) async fn expect_poll(
    consumer: &mut ShareConsumer,
    expected: &str,
) -> Result<Vec<SharedRecord>> {
    let records = consumer.poll(TIMEOUT).await?;
    let actual =
        Vec::from_iter(records.iter().map(|it| format!("{}x{}", it.record.offset, it.deliveries)))
            .join(" ");
    ensure!(actual == expected, "got {actual:?}, expected {expected:?}");
    Ok(records)
}

fn wait_until_drained(node: &Node, group: &str) -> Result<()> {
    let described =
        || run_ottla_at(node.bootstrap(), &["group", "describe", group], "").unwrap_or_default();
    wait_until("the group to have no members and no lag", TIMEOUT, || {
        described().contains("members         0\nlag             0\n")
    })
}

/// Tests Ottla's share consumer. Also uses the Java script's topic `isolation`, whose transactions leave offsets
/// without records.
pub(super) fn check_rust_share_consumer(node: &Node) -> Result<()> {
    use Acknowledgement::{Accept, Reject, Release, Renew};
    create_share_group(node.bootstrap(), "rust", "a\nb\nc\nd\ne\n")?;
    run_ottla_at(
        node.bootstrap(),
        &["group", "reset-offsets", "isolation", "--to-earliest", "--yes"],
        "",
    )?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut first = share_consumer(node.bootstrap(), "rust", 4)?;
        let records = expect_poll(&mut first, "0x1 1x1 2x1 3x1").await?;
        assert_eq!(records[1].record.value.as_deref(), Some(&b"b"[..]));
        records
            .iter()
            .zip([Accept, Release, Reject, Renew])
            .for_each(|(it, ack)| first.acknowledge(it, ack));
        first.commit().await?;
        expect_poll(&mut first, "1x2 4x1").await?;
        first.acknowledge(&records[0], Accept);
        first.acknowledge(&records[2], Accept);
        ensure!(first.commit().await.is_err(), "a rejected record was accepted");
        first.acknowledge(&records[3], Accept);
        first.close().await?;
        let mut second = share_consumer(node.bootstrap(), "rust", 4)?;
        expect_poll(&mut second, "1x3 4x2")
            .await?
            .iter()
            .for_each(|it| second.acknowledge(it, Accept));
        // The next poll sends the acknowledgements to the broker.
        ensure!(second.poll(Duration::from_millis(200)).await?.is_empty());
        second.close().await?;
        let mut third = share_consumer(node.bootstrap(), "isolation", 100)?;
        expect_poll(&mut third, "2x1 6x1")
            .await?
            .iter()
            .for_each(|it| third.acknowledge(it, Accept));
        Ok(third.close().await?)
    })?;
    ["rust", "isolation"].into_iter().try_for_each(|group| wait_until_drained(node, group))
}

fn check_library_share_consumer(language: &DriverLanguage, library: &str) -> Result<()> {
    if !client_matrix::is_downloaded(language, library) {
        return Ok(());
    }
    let node = Node::start_target(options())?;
    create_share_group(node.bootstrap(), "jobs", "a\nb\nc\nd\n")?;
    let command = json!({"do": "queue", "group": "jobs", "topic": "jobs", "count": 4});
    let actual =
        client_matrix::start_driver(language, library, node.bootstrap())?.call(&command)?;
    assert_eq!(actual, json!([[0, 1], [1, 1], [2, 1], [3, 1], [1, 2], [3, 2]]));
    wait_until_drained(&node, "jobs")
}

#[test]
fn librdkafka_share_consumer_works() -> Result<()> {
    check_library_share_consumer(&client_matrix::PYTHON, "confluent-kafka")
}

#[test]
fn franz_go_share_consumer_works() -> Result<()> {
    check_library_share_consumer(&client_matrix::GO, "franz-go")
}

/// Runs fifty members at a time, each of which processes one record. Set `OTTLA_MEMBERS=10000` for a long run.
#[test]
fn each_record_is_processed_once_under_member_churn() -> Result<()> {
    let (node, members) =
        (Node::start_target(options())?, repetitions("OTTLA_MEMBERS", 200).next_multiple_of(50));
    create_share_group(node.bootstrap(), "jobs", &"job\n".repeat(members as usize))?;
    let worker = |_| {
        let bootstrap = node.bootstrap().to_owned();
        async move {
            let mut processed = Vec::new();
            for _ in 0..members / 50 {
                let mut consumer = share_consumer(&bootstrap, "jobs", 1)?;
                for it in consumer.poll(TIMEOUT).await? {
                    consumer.acknowledge(&it, Acknowledgement::Accept);
                    processed.push((it.record.offset.0, it.deliveries));
                }
                consumer.close().await?;
            }
            Ok(processed)
        }
    };
    let all = tokio::runtime::Runtime::new()?
        .block_on(async { JoinSet::from_iter((0..50).map(worker)).join_all().await });
    let mut processed = all.into_iter().collect::<Result<Vec<_>>>()?.concat();
    processed.sort_unstable();
    ensure!(processed.into_iter().eq((0..members).map(|offset| (u64::from(offset), 1))));
    wait_until_drained(&node, "jobs")
}
