//! Members of share groups, on a topic with one partition.
//!
//! `fill BOOTSTRAP RECORDS` writes the topic `work`. `work BOOTSTRAP RECORDS MEMBERS` has a new group accept all of them;
//! its clock runs from when all members have the partition until all acceptances are confirmed. `release BOOTSTRAP TIMES`
//! measures from one member's release of a record until another has it, on the topic `release`.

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

use crate::client::percentiles;

const LIMIT: Duration = Duration::from_secs(120);
const MOMENT: Duration = Duration::from_millis(20);

pub(crate) fn run(words: &[&str]) -> Result<()> {
    let [what, bootstrap, count, rest @ ..] = words else {
        bail!("fill|work|release BOOTSTRAP COUNT [MEMBERS]")
    };
    let result = tokio::runtime::Runtime::new()?.block_on(async {
        let (client, count) =
            (Client::new(ClientOptions::new(HostPort::parse_list(bootstrap)?)), count.parse()?);
        let measured = async {
            match (*what, rest) {
                ("fill", []) => fill(client, count).await,
                ("work", [members]) => work(client, count, members.parse()?).await,
                ("release", []) => release(client, count).await,
                _ => bail!("unknown: {what}"),
            }
        };
        timeout(LIMIT, measured).await.context("the queue stands still")?
    })?;
    println!("{result}");
    Ok(())
}

fn record() -> OutgoingRecord {
    OutgoingRecord { value: Some([b'x'; 100][..].into()), ..Default::default() }
}

async fn fill(client: Client, records: u64) -> Result<Value> {
    let mut options = ProducerOptions::default();
    options.batch_bytes = 16 << 10;
    let (mut producer, mut last) = (Producer::new(client, options), None);
    for _ in 0..records {
        last = Some(producer.send("work", record()).await?);
    }
    Ok(json!({"last": last.context("no records")?.await??.offset.map(|it| it.0)}))
}

/// Members of a new group that begins with the topic's first record; each has the partition.
async fn group(client: &Client, topic: &str, count: usize) -> Result<Vec<ShareConsumer>> {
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
    let (members, mut turns) = ((0..count).map(member).collect(), interval(5 * MOMENT));
    loop {
        turns.tick().await;
        let known = admin.describe_share_group(&id).await?.map(|it| it.members).unwrap_or_default();
        if known.iter().filter(|it| !it.assigned.is_empty()).count() == count {
            return Ok(members);
        }
    }
}

async fn work(client: Client, records: u64, members: usize) -> Result<Value> {
    let (members, taken) = (group(&client, "work", members).await?, Arc::new(AtomicU64::new(0)));
    let begun = Instant::now();
    let works = |mut member: ShareConsumer| {
        let taken = taken.clone();
        async move {
            while taken.load(Ordering::Relaxed) < records {
                let all = member.poll(MOMENT).await?;
                ensure!(all.iter().all(|it| it.deliveries == 1), "a record has come again");
                all.iter().for_each(|it| member.acknowledge(it, Acknowledgement::Accept));
                // One request would carry the answers too, but its response would wait for more records.
                member.commit().await?;
                taken.fetch_add(all.len() as u64, Ordering::Relaxed);
            }
            let ended = begun.elapsed();
            member.close().await?;
            Ok(ended)
        }
    };
    let ends = JoinSet::from_iter(members.into_iter().map(works)).join_all().await;
    let first =
        ends.into_iter().collect::<Result<Vec<_>>>()?.into_iter().min().context("no member")?;
    ensure!(taken.load(Ordering::Relaxed) == records, "{taken:?} records instead of {records}");
    Ok(json!({"seconds": first.as_secs_f64()}))
}

async fn release(client: Client, times: u64) -> Result<Value> {
    let [mut first, mut second] =
        <[_; 2]>::try_from(group(&client, "release", 2).await?).ok().context("two members")?;
    let (mut producer, mut nanos) = (Producer::new(client, ProducerOptions::default()), Vec::new());
    for _ in 0..times {
        producer.send("release", record()).await?.await??;
        let held = first.poll(LIMIT).await?;
        ensure!(second.poll(MOMENT).await?.is_empty(), "a record is with two members");
        let begun = Instant::now();
        held.iter().for_each(|it| first.acknowledge(it, Acknowledgement::Release));
        let (released, (again, time)) =
            tokio::join!(first.commit(), async { (second.poll(LIMIT).await, begun.elapsed()) });
        released?;
        again?.iter().for_each(|it| second.acknowledge(it, Acknowledgement::Accept));
        second.commit().await?;
        nanos.push(u64::try_from(time.as_nanos())?);
    }
    first.close().await?;
    second.close().await?;
    percentiles(nanos)
}
