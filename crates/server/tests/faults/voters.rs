//! Voters are added and removed while other voters are partitioned off and killed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, run_ottla_at, wait_until};
use serde_json::Value;

use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, create_topic, ensure_no_anomalies};

const TIMEOUT: Duration = Duration::from_secs(90);

/// The voters, as reported by this broker.
fn voters(cluster: &Cluster, via_node: u64) -> Option<BTreeSet<u64>> {
    let describe = ["--timeout", "5", "quorum", "describe", "-o", "json"];
    let text = run_ottla_at(cluster.bootstrap_of(via_node), &describe, "").ok()?;
    let described: Value = serde_json::from_str(&text).ok()?;
    let voters =
        described["replicas"].as_array()?.iter().filter(|replica| replica["role"] != "observer");
    voters.map(|replica| replica["id"].as_u64()).collect()
}

/// J28: of five voters, one is partitioned off, two are killed and another is removed, all at the same time; the
/// removed voter is then added back under the same faults. In the end every node has all committed metadata.
#[test]
fn voter_changes_survive_network_partitions_and_kills() -> Result<()> {
    simulated!();

    let cluster = crate::start_cluster(5, &[])?;
    create_topic(&cluster, 2, 3)?;
    let upgrade = ["cluster", "features", "--upgrade", "kraft.version=1"];
    wait_until("every voter to report its endpoints", TIMEOUT, || {
        cluster.run_ottla(&upgrade, "").is_ok()
    })?;
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    let file = cluster.node_info(4)["folder"].as_str().context("no node directory")?.to_owned();
    let file = format!("{file}/server.properties");
    let after_removal = BTreeSet::from([1, 2, 3, 5]);
    let all = BTreeSet::from([1, 2, 3, 4, 5]);
    let mut created_topics = Vec::new();
    for (round, (change, expected_voters)) in
        [(vec!["quorum", "remove", "4"], &after_removal), (vec!["quorum", "add", &file], &all)]
            .into_iter()
            .enumerate()
    {
        workload.wait_progress(60)?;
        let (isolated, killed) = if round == 0 { (1, [2, 3]) } else { (5, [1, 2]) };
        let name = format!("before-{round}");
        cluster.run_ottla(&["topic", "create", &name], "")?;
        created_topics.push(name);
        cluster.inject_fault(&format!("cut/{isolated}"))?;
        cluster.kill9(killed[0])?;
        // With two voters unavailable, the change may be rejected or take effect later, so the result is ignored.
        let _ = cluster.run_ottla(&[&["--timeout", "3"], &change[..]].concat(), "");
        cluster.kill9(killed[1])?;
        cluster.inject_fault("heal")?;
        killed.iter().try_for_each(|node| cluster.start_node(*node))?;
        cluster.wait_ready()?;
        let current_voters = || voters(&cluster, 5);
        wait_until("the voter change", TIMEOUT, || {
            current_voters().as_ref() == Some(expected_voters) || {
                let _ = cluster.run_ottla(&[&["--timeout", "5"], &change[..]].concat(), "");
                false
            }
        })
        .with_context(|| format!("{change:?}: {:?}", current_voters()))?;
        let name = format!("after-{round}");
        cluster.run_ottla(&["topic", "create", &name], "")?;
        created_topics.push(name);
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    for node in cluster.node_ids() {
        let list = || run_ottla_at(cluster.bootstrap_of(node), &["topic", "list"], "");
        wait_until("all topics on each node", TIMEOUT, || {
            list().is_ok_and(|text| created_topics.iter().all(|name| text.contains(name.as_str())))
        })?;
    }
    ensure!(voters(&cluster, 1) == Some(all), "{:?}", voters(&cluster, 1));
    cluster.stop()
}
