//! A fault-free cluster whose clients are constantly replaced.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::workload::{Load, Workload};
use crate::{TOPIC, is_clean, three};

/// How long each client lives.
const LIFETIME: Duration = Duration::from_millis(700);

/// A client with no successful operation for this long is considered stuck.
const STUCK: Duration = Duration::from_secs(30);

/// A number from an environment variable that `cargo xtask healthy` may set.
fn number(variable: &str, own: u32) -> Result<u32> {
    let text = std::env::var(variable).ok();
    text.map_or(Ok(own), |text| text.parse().with_context(|| format!("{variable}={text}")))
}

/// J17: in a healthy cluster no offset is reused, no consumer rewinds, no client gets stuck, and all acknowledged
/// records are read, however often clients are replaced.
#[test]
fn clients_that_come_and_go_see_no_harm() -> Result<()> {
    let lasts = Duration::from_secs(number("OTTLA_HEALTHY_SECONDS", 4)?.into());
    let clients = number("OTTLA_CLIENTS", 12)?.max(2);
    let cluster = three(6)?;
    let consumers = clients / 2;
    let load = Load { producers: clients - consumers, of_leader: 0, consumers, partitions: 6 };
    let workload = Workload::start_anew_after(LIFETIME, &cluster, TOPIC, load)?;
    let begun = Instant::now();
    while begun.elapsed() < lasts {
        workload.wait_progress(100)?;
    }
    let stuck = workload.silent_for(STUCK);
    ensure!(stuck.is_empty(), "{stuck:?} made no progress for {STUCK:?}");
    is_clean(&workload.finish()?, &[])?;
    cluster.stop()
}
