//! Static membership (KIP-345) in every group protocol: restarts without a rebalance, and duplicate instance ids.

use std::sync::mpsc::{Receiver, channel};

use anyhow::{Result, ensure};
use ottla_client::{ClientError, GroupConsumer, RebalanceEvent};
use ottla_types::{ErrorCode, PartitionIndex};

use super::{POLL_TIMEOUT, TargetCluster};

pub(super) async fn check(cluster: TargetCluster<'_>, protocol: &str, configs: &str) -> Result<()> {
    let topic = format!("static-{protocol}");
    cluster.create_topic(&topic, 2).await?;
    let start = |instance_id: &str| -> Result<(GroupConsumer, Receiver<RebalanceEvent>)> {
        // The session outlasts the test, so a restart cannot succeed merely because the old session has expired.
        let (client, mut it) =
            cluster.client_with(&format!("{configs} session.timeout.ms=600000"))?;
        it.group.instance_id = Some(instance_id.to_owned());
        let mut member =
            GroupConsumer::new(client, &topic, vec![topic.clone()], it.consumer, it.group);
        let (sender, events) = channel();
        member.set_rebalance_listener(move |event| drop(sender.send(event)));
        Ok((member, events))
    };
    let ((mut first, first_events), (mut other, _)) = (start("a")?, start("b")?);
    poll_until_balanced(&mut first, &mut other).await?;
    let (owned, rebalances) = (partitions(&first), other.rebalances());
    first.leave().await?;
    ensure!(first_events.try_iter().last() == Some(RebalanceEvent::Revoked(owned.clone())));
    // Several heartbeats, from which the other member would learn of a rebalance.
    for _ in 0..30 {
        other.poll(POLL_TIMEOUT).await?;
    }

    let (mut restarted, events) = start("a")?;
    poll_until_balanced(&mut restarted, &mut other).await?;
    ensure!(events.try_iter().eq([RebalanceEvent::Assigned(owned.clone())]));
    ensure!(other.rebalances() == rebalances, "the restart caused a rebalance");

    let (mut duplicate, _) = start("a")?;
    if protocol == "consumer" {
        let error = poll_until_error(&mut duplicate).await;
        ensure!(error.code() == Some(ErrorCode::UnreleasedInstanceId), "{error}");
        duplicate.leave().await?;
        restarted.poll(POLL_TIMEOUT * 30).await?;
        ensure!(partitions(&restarted) == owned);
        return Ok(());
    }
    poll_until_balanced(&mut duplicate, &mut other).await?;
    // The second error shows that the fenced member does not rejoin.
    for _ in 0..2 {
        let error = poll_until_error(&mut restarted).await;
        ensure!(error.code() == Some(ErrorCode::FencedInstanceId), "{error}");
    }
    ensure!(partitions(&restarted).is_empty() && partitions(&duplicate) == owned);
    ensure!(events.try_iter().eq([RebalanceEvent::Lost(owned)]));
    Ok(())
}

fn partitions(member: &GroupConsumer) -> Vec<(String, PartitionIndex)> {
    member.positions().map(|(topic, index, _)| (topic.to_owned(), index)).collect()
}

async fn poll_until_balanced(one: &mut GroupConsumer, other: &mut GroupConsumer) -> Result<()> {
    while [&*one, &*other].iter().any(|it| it.positions().count() != 1 || !it.is_at_end()) {
        one.poll(POLL_TIMEOUT).await?;
        other.poll(POLL_TIMEOUT).await?;
    }
    Ok(())
}

async fn poll_until_error(member: &mut GroupConsumer) -> ClientError {
    loop {
        if let Err(error) = member.poll(POLL_TIMEOUT).await {
            return error;
        }
    }
}
