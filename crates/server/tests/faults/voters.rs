//! Voters are added and removed while other voters are partitioned off and killed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, ottla_at, wait_until};
use serde_json::Value;

use crate::workload::{Load, Workload};
use crate::{TOPIC, create, is_clean};

const LIMIT: Duration = Duration::from_secs(90);

/// The voters, as reported by this broker.
fn voters(cluster: &Cluster, asked: u64) -> Option<BTreeSet<u64>> {
    let describe = ["--timeout", "5", "quorum", "describe", "-o", "json"];
    let text = ottla_at(cluster.bootstrap_of(asked), &describe, "").ok()?;
    let seen: Value = serde_json::from_str(&text).ok()?;
    let voters = seen["replicas"].as_array()?.iter().filter(|one| one["role"] != "observer");
    voters.map(|one| one["id"].as_u64()).collect()
}

/// J28: of five voters, one is partitioned off, two are killed and another is removed, all at the same time; the
/// removed voter is then added back under the same faults. In the end every node has all committed metadata.
#[test]
fn voters_change_while_others_are_cut_off_and_killed() -> Result<()> {
    let cluster = crate::cluster(5, &[])?;
    create(&cluster, 2, 3)?;
    let upgrade = ["cluster", "features", "--upgrade", "kraft.version=1"];
    wait_until("every voter to report its endpoints", LIMIT, || {
        cluster.ottla(&upgrade, "").is_ok()
    })?;
    let load = Load { producers: 2, of_leader: 0, consumers: 1, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    let file = cluster.of(4)["folder"].as_str().context("no node directory")?.to_owned();
    let file = format!("{file}/server.properties");
    let removed = BTreeSet::from([1, 2, 3, 5]);
    let all = BTreeSet::from([1, 2, 3, 4, 5]);
    let mut made = Vec::new();
    for (round, (change, voting)) in
        [(vec!["quorum", "remove", "4"], &removed), (vec!["quorum", "add", &file], &all)]
            .into_iter()
            .enumerate()
    {
        workload.wait_progress(60)?;
        let (lonely, dead) = if round == 0 { (1, [2, 3]) } else { (5, [1, 2]) };
        let name = format!("before-{round}");
        cluster.ottla(&["topic", "create", &name], "")?;
        made.push(name);
        cluster.order(&format!("cut/{lonely}"))?;
        cluster.kill9(dead[0])?;
        // There is a bare majority or none, so the change may be rejected, or take effect later.
        let _ = cluster.ottla(&[&["--timeout", "3"], &change[..]].concat(), "");
        cluster.kill9(dead[1])?;
        cluster.order("heal")?;
        dead.iter().try_for_each(|node| cluster.start_node(*node))?;
        cluster.wait_ready()?;
        let seen = || voters(&cluster, 5);
        wait_until("the voter change", LIMIT, || {
            seen().as_ref() == Some(voting) || {
                let _ = cluster.ottla(&[&["--timeout", "5"], &change[..]].concat(), "");
                false
            }
        })
        .with_context(|| format!("{change:?}: {:?}", seen()))?;
        let name = format!("after-{round}");
        cluster.ottla(&["topic", "create", &name], "")?;
        made.push(name);
        cluster.wait_in_sync(TOPIC)?;
    }
    is_clean(&workload.finish()?, &[])?;
    for node in cluster.ids() {
        let list = || ottla_at(cluster.bootstrap_of(node), &["topic", "list"], "");
        wait_until("all topics on each node", LIMIT, || {
            list().is_ok_and(|text| made.iter().all(|name| text.contains(name.as_str())))
        })?;
    }
    ensure!(voters(&cluster, 1) == Some(all), "{:?}", voters(&cluster, 1));
    cluster.stop()
}
