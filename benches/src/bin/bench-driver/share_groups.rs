//! Measures share groups on a topic with one partition.
//!
//! `fill BOOTSTRAP RECORDS` produces to the topic `work`. `work BOOTSTRAP RECORDS MEMBERS` makes a new group accept all
//! records, timed from the assignment to the last confirmed acknowledgement. `release BOOTSTRAP TIMES` measures the
//! time from one member's release of a record to its delivery to another member, on the topic `release`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ottla_client::{
    Acknowledgement, Admin, AlterOp, Client, ClientOptions, ConfigAlteration, ConfigResource,
    HostPort, OutgoingRecord, Producer, ProducerOptions, ResourceType, ShareConsumer, ShareOptions,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use crate::client::percentiles_json;

const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let [command, bootstrap, count, rest @ ..] = arguments else {
        bail!("usage: bench-driver queues fill|work|release BOOTSTRAP COUNT [MEMBERS]")
    };
    let result = tokio::runtime::Runtime::new()?.block_on(async {
        let (client, count) =
            (Client::new(ClientOptions::new(HostPort::parse_list(bootstrap)?)), count.parse()?);
        let measured = async {
            match (*command, rest) {
                ("fill", []) => fill_topic(client, count).await,
                ("work", [members]) => measure_consumption(client, count, members.parse()?).await,
                ("release", []) => measure_redelivery(client, count).await,
                _ => bail!("unknown command {command}"),
            }
        };
        timeout(TIMEOUT, measured).await.context("the share group stalled")?
    })?;
    println!("{result}");
    Ok(())
}

fn record() -> OutgoingRecord {
    OutgoingRecord { value: Some([b'x'; 100][..].into()), ..Default::default() }
}

async fn fill_topic(client: Client, records: u64) -> Result<Value> {
    let mut options = ProducerOptions::default();
    options.batch_bytes = 16 << 10;
    let (mut producer, mut last) = (Producer::new(client, options), None);
    for _ in 0..records {
        last = Some(producer.send("work", record()).await?);
    }
    Ok(json!({"last": last.context("no records")?.await??.offset.map(|it| it.0)}))
}

/// Creates a group that starts at the earliest offset, and waits until every member is assigned the partition.
async fn start_group(client: &Client, topic: &str, count: usize) -> Result<Vec<ShareConsumer>> {
    let (admin, id) = (Admin::new(client.clone()), format!("{topic}-{}", std::process::id()));
    let change = ConfigAlteration {
        name: "share.auto.offset.reset".to_owned(),
        op: AlterOp::Set,
        value: Some("earliest".to_owned()),
    };
    admin.alter_configs(&ConfigResource::new(ResourceType::Group, &id), &[change], false).await?;
    let member = |_| {
        ShareConsumer::new(client.clone(), &id, vec![topic.to_owned()], ShareOptions::default())
    };
    let (members, mut ticks) = ((0..count).map(member).collect(), interval(5 * POLL_TIMEOUT));
    loop {
        ticks.tick().await;
        let described =
            admin.describe_share_group(&id).await?.map(|it| it.members).unwrap_or_default();
        if described.iter().filter(|it| !it.assigned.is_empty()).count() == count {
            return Ok(members);
        }
    }
}

async fn measure_consumption(client: Client, records: u64, members: usize) -> Result<Value> {
    let (members, accepted) =
        (start_group(&client, "work", members).await?, Arc::new(AtomicU64::new(0)));
    let start = Instant::now();
    let consume = |mut member: ShareConsumer| {
        let accepted = accepted.clone();
        async move {
            while accepted.load(Ordering::Relaxed) < records {
                let all = member.poll(POLL_TIMEOUT).await?;
                ensure!(all.iter().all(|it| it.deliveries == 1), "a record was redelivered");
                all.iter().for_each(|it| member.acknowledge(it, Acknowledgement::Accept));
                // Commit now: acknowledgements sent with the next fetch are confirmed only when that fetch returns.
                member.commit().await?;
                accepted.fetch_add(all.len() as u64, Ordering::Relaxed);
            }
            let ended = start.elapsed();
            member.close().await?;
            Ok(ended)
        }
    };
    let ends = JoinSet::from_iter(members.into_iter().map(consume)).join_all().await;
    let first =
        ends.into_iter().collect::<Result<Vec<_>>>()?.into_iter().min().context("no member")?;
    ensure!(
        accepted.load(Ordering::Relaxed) == records,
        "the share group accepted {accepted:?} records, expected {records}"
    );
    Ok(json!({"seconds": first.as_secs_f64()}))
}

async fn measure_redelivery(client: Client, times: u64) -> Result<Value> {
    let [mut first, mut second] = <[_; 2]>::try_from(start_group(&client, "release", 2).await?)
        .ok()
        .context("expected exactly two members")?;
    let (mut producer, mut nanos) = (Producer::new(client, ProducerOptions::default()), Vec::new());
    for _ in 0..times {
        producer.send("release", record()).await?.await??;
        let acquired = first.poll(TIMEOUT).await?;
        ensure!(
            second.poll(POLL_TIMEOUT).await?.is_empty(),
            "two members acquired the same record"
        );
        let start = Instant::now();
        acquired.iter().for_each(|it| first.acknowledge(it, Acknowledgement::Release));
        let (released, (redelivered, time)) =
            tokio::join!(first.commit(), async { (second.poll(TIMEOUT).await, start.elapsed()) });
        released?;
        redelivered?.iter().for_each(|it| second.acknowledge(it, Acknowledgement::Accept));
        second.commit().await?;
        nanos.push(u64::try_from(time.as_nanos())?);
    }
    first.close().await?;
    second.close().await?;
    percentiles_json(nanos)
}
