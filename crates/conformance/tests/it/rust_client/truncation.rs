//! Log truncation detection (KIP-320) after an unclean leader election.

use anyhow::{Result, bail, ensure};
use ottla_client::{ClientError, Consumer};
use ottla_testkit::{Cluster, run_ottla_at, wait_until};
use ottla_types::{Offset, PartitionIndex};

use super::{POLL_TIMEOUT, STEP_TIMEOUT, TargetCluster, run_step};

/// The consumers read up to offset 5, but the new leader has only the first 2 records. It then gets 6 more, so the
/// consumers' position is in range again, and only the leader epoch reveals the truncation.
#[test]
fn consumers_detect_truncation_after_an_unclean_election() -> Result<()> {
    let overrides = [
        "offsets.topic.num.partitions=1",
        "offsets.topic.replication.factor=2",
        "min.insync.replicas=1",
    ];
    let cluster = Cluster::start_with_separate_roles(2, 1, &overrides)?;
    cluster.create_topic("t", 1, 2)?;
    cluster.run_ottla(&["produce", "t"], "0\n1\n")?;
    let Some(old) = cluster.wait_in_sync("t")?[0].leader else { bail!("no leader") };
    let (new, target) = (3 - old, TargetCluster(cluster.bootstrap()));
    // Creates `__consumer_offsets` while both its replicas can be placed.
    cluster.run_ottla(&["consume", "t", "--group", "other", "--exit-at-end"], "")?;
    cluster.stop_node(new)?;
    run_ottla_at(cluster.bootstrap_of(old), &["produce", "t"], "2\n3\n4\n")?;
    run_step("truncation", async {
        let consumer = |configs| -> Result<Consumer> {
            let (client, settings) = target.client_with(configs)?;
            let mut consumer = Consumer::new(client, settings.consumer);
            consumer.assign("t", PartitionIndex(0), Offset::ZERO);
            Ok(consumer)
        };
        let (mut resetting, mut strict) = (consumer("")?, consumer("auto.offset.reset=none")?);
        for consumer in [&mut resetting, &mut strict] {
            while consumer.stats().records < 5 {
                consumer.poll(POLL_TIMEOUT).await?;
            }
        }
        let mut member = target.group_consumer("t", "")?;
        while member.stats().records < 5 {
            member.poll(POLL_TIMEOUT).await?;
        }
        member.leave().await?;

        elect_unclean(&cluster, old, new)?;
        run_ottla_at(cluster.bootstrap_of(new), &["produce", "t"], "a\nb\nc\nd\ne\nf\n")?;
        ensure!(
            first_offset(&mut resetting).await? == Offset(2) && resetting.stats().truncations == 1
        );
        // The error is repeated until the application seeks.
        for _ in 0..2 {
            let result = first_offset(&mut strict).await;
            let expected = matches!(
                result,
                Err(ClientError::LogTruncation {
                    position: Offset(5),
                    divergent_offset: Some(Offset(2)),
                    ..
                })
            );
            ensure!(expected, "{result:?}");
        }
        strict.assign("t", PartitionIndex(0), Offset(3));
        ensure!(first_offset(&mut strict).await? == Offset(3));

        // A new member learns the epoch from the committed offset.
        cluster.start_node(old)?;
        let mut member = target.group_consumer("t", "")?;
        loop {
            if let Some(first) = member.poll(POLL_TIMEOUT).await?.first() {
                ensure!(first.offset == Offset(2) && member.stats().truncations == 1, "{first:?}");
                return Ok(());
            }
        }
    })
}

fn elect_unclean(cluster: &Cluster, old: u64, new: u64) -> Result<()> {
    cluster.stop_node(old)?;
    cluster.start_node(new)?;
    let bootstrap = cluster.bootstrap_of(new);
    wait_until("an unclean election", STEP_TIMEOUT, || {
        let _ = run_ottla_at(bootstrap, &["partition", "elect", "t", "--unclean", "--yes"], "");
        cluster.partitions_via(bootstrap, "t").is_ok_and(|it| it[0].leader == Some(new))
    })?;
    Ok(())
}

async fn first_offset(consumer: &mut Consumer) -> Result<Offset, ClientError> {
    loop {
        match consumer.poll(POLL_TIMEOUT).await {
            Err(error) if !error.is_retriable() => return Err(error),
            polled => {
                if let Some(first) = polled.iter().flatten().next() {
                    return Ok(first.offset);
                }
            }
        }
    }
}
