//! Types the commands of `docs/operate/migrating-from-kafka.md` against three Kafka brokers and three dedicated controllers with a
//! static quorum. The page's hooks run with stand-ins for `ssh`, `sudo`, `systemctl` and `docker`.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_testkit::{NodeKind, Process, ottla_binary, run_with_timeout, wait_until};

use super::nodes::{NodeProgram, TIMEOUT, UpgradeCluster, options};
use super::operator::Operator;

const PAGE: &str = include_str!("../../../../../docs/operate/migrating-from-kafka.md");
const STAND_INS: [(&str, &str); 4] = [
    ("ssh", r#"[ -n "$1" ] && sh -c "$2""#),
    ("sudo", r#""$@""#),
    ("systemctl", r#"case $1 in stop) sh node.sh stop ;; start) sh node.sh "$3" ;; esac"#),
    (
        "docker",
        r#"sh node.sh stop && if grep -q =ottla .env; then sh node.sh ottla; else sh node.sh kafka; fi"#,
    ),
];

#[test]
fn guide_takes_kafka_to_ottla_and_back() -> Result<()> {
    ensure_java!();
    let mut operator = Operator::new(UpgradeCluster::prepare(3, &options())?, None)?;
    operator.nodes.start(&NodeProgram(NodeKind::Kafka, None))?;
    let (nodes, dir) = (&operator.nodes, operator.nodes.dir.path().to_owned());
    nodes.ottla("topic create orders --partitions 3")?;
    ensure!(
        run_with_timeout(&mut nodes.command("produce orders")?, "a\nb\n", TIMEOUT)?.code == Some(0)
    );
    let consume = "consume orders --group readers --from-beginning --exit-at-end";
    assert_eq!(nodes.ottla(consume)?.lines().count(), 2);
    std::fs::write(dir.join(".env"), "IMAGE=ottla:0.1.3\n")?;
    for (name, script) in STAND_INS {
        std::fs::write(dir.join(name), format!("#!/bin/sh\n{script}\n"))?;
        std::fs::set_permissions(dir.join(name), PermissionsExt::from_mode(0o755))?;
    }
    std::os::unix::fs::symlink(ottla_binary()?, dir.join("ottla"))?;
    let (broker, brokers) = (&nodes.all[3], nodes.all.bootstrap_servers());
    let page = PAGE
        .replace("kafka1:9092,kafka2:9092,kafka3:9092", &brokers)
        .replace(
            "check /etc/kafka/server.properties",
            &format!("check {}", broker.properties_file().display()),
        )
        .replace("/var/lib/kafka/data", &broker.data_dir().display().to_string())
        .replace("/srv/kafka", &dir.display().to_string());
    let (mut started, mut transcript) = (Vec::new(), String::new());
    for block in page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()) {
        let mut shell = Command::new("sh");
        shell.args(["-ec", block]).current_dir(&dir).env("OTTLA_BROKERS", &brokers);
        shell.env("PATH", format!("{}:{}", dir.display(), std::env::var("PATH")?));
        let mut typed = Process::start(&mut shell, &dir.join(format!("log-{}", transcript.len())))?;
        while let Some(request) = operator.next_request(&mut typed)? {
            if started.len() == 4 && request.1.is_none() {
                let doctor = || operator.nodes.try_ottla("doctor").map(|it| it.stdout);
                wait_until("the doctor's warning", TIMEOUT, || {
                    doctor().is_ok_and(|it| it.contains("mixed quorum of Kafka and Ottla"))
                })
                .with_context(|| format!("{:?}", doctor()))?;
            }
            // The second controller is down, and the first is a standby.
            if started.len() == 4 && request.1.is_some() {
                let mut status = String::new();
                wait_until("Kafka's leader to resign", TIMEOUT, || {
                    status =
                        operator.nodes.ottla("migrate status").unwrap_or_else(|it| it.to_string());
                    ["no response; was Kafka", "no active controller"]
                        .iter()
                        .all(|it| status.contains(it))
                })
                .with_context(|| status.clone())?;
            }
            operator.execute(request).and_then(|()| operator.respond(0))?;
            started.extend(request.1.map(|kind| (request.0, kind)));
        }
        let status = typed.exit_status().context("the exit status")?;
        ensure!(
            status.success(),
            "{block}{}{}",
            typed.output_tail(),
            operator.nodes.all.log_tails()
        );
        transcript += &format!("{block}{}\n", typed.output());
    }
    let (there, back) = started.split_at(6);
    assert_eq!(there[..3], [4, 5, 6].map(|id| (id, NodeKind::Ottla)));
    assert_eq!(back[3..], [4, 5, 6].map(|id| (id, NodeKind::Kafka)));
    assert_eq!(operator.kinds(), [NodeKind::Kafka; 6]);
    for expected in [
        "ready: 6 steps",
        "Ottla understands all of it",
        "on 1 of 6 nodes",
        "on 6 of 6 nodes",
        "on 0 of 6 nodes",
    ] {
        ensure!(transcript.contains(expected), "no `{expected}` in:\n{transcript}");
    }
    assert_eq!(operator.nodes.ottla(consume)?, "", "the group's offsets are kept");
    assert_eq!(
        operator.nodes.ottla("consume orders --from-beginning --exit-at-end")?.lines().count(),
        2
    );
    Ok(())
}
