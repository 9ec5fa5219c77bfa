//! The `producers` suite: Ottla's producer, Kafka's and librdkafka's, with the same configs and against the same Ottla
//! node. Each runs in its own perf tool, and is timed from process start to exit.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Java, ottla_binary, run_ottla_at, run_with_timeout};

use super::compare::Arguments;
use super::contestant::{Broker, Contestant, KAFKA, OTTLA, node_options};
use super::driver::Driver;
use super::results::Results;

pub(super) const SUITE: &str = "producers";

/// One of librdkafka's example programs.
const RDKAFKA: &str = "rdkafka_performance";

pub(super) fn measure(arguments: &Arguments, _: &Driver, results: &mut Results) -> Result<()> {
    let ottla = Broker { name: OTTLA, binary: None };
    let node = Contestant::start(&ottla, 1, node_options(&[("ottla.durability", "os")]))?;
    let mut clients = vec![OTTLA, KAFKA];
    clients.retain(|name| arguments.includes(name));
    if crate::process::is_on_path(RDKAFKA) {
        clients.push("librdkafka");
    } else {
        eprintln!("{RDKAFKA} is not in PATH; skipping librdkafka");
    }
    for _ in 0..arguments.slow_suite_rounds() {
        for (millions, bytes) in [(5, 100), (1, 1024)] {
            let (records, scenario) =
                (millions * 1_000_000, format!("{millions} million {bytes}-byte records"));
            // Use a payload file: with `--record-size`, Kafka's tool would spend its time generating random bytes.
            let payload = node.nodes[0].dir().join("payload");
            std::fs::write(&payload, "x".repeat(bytes) + "\n")?;
            for client in &clients {
                node.create_topic()?;
                let command = command(client, &node.bootstrap, records, &payload, bytes)?;
                let [real, user, system] = time_command(&command)?;
                // Check that the last record exists, because Kafka's tool exits with 0 even if sends fail.
                let last =
                    ["consume", "bench", "--offset", &(records - 1).to_string(), "--exit-at-end"];
                let stored = run_ottla_at(&node.bootstrap, &last, "")?;
                ensure!(!stored.is_empty(), "{client} did not deliver all records");
                node.delete_topic()?;
                let cpu = (user + system) * 1e6 / f64::from(records);
                results.add([SUITE, &scenario, "client CPU, µs/record"], client, Some(cpu));
                results.add(
                    [SUITE, &scenario, "records/s"],
                    client,
                    Some(f64::from(records) / real),
                );
            }
        }
        clients.reverse();
    }
    Ok(())
}

fn command(
    client: &str,
    bootstrap: &str,
    records: u32,
    payload: &Path,
    bytes: usize,
) -> Result<Command> {
    let configs = ["enable.idempotence=true", "batch.size=131072", "linger.ms=5"];
    let flags = format!(
        "--topic bench --num-records {records} --payload-file {} --throughput -1 --bootstrap-server {bootstrap} --command-property {}",
        payload.display(),
        configs.join(" ")
    );
    let (mut command, arguments) = match client {
        OTTLA => (Command::new(ottla_binary()?), format!("load producer {flags}")),
        KAFKA => {
            let java = Java::find()?.with_flags(&["-Xmx512M"]);
            (java.command(&[], "org.apache.kafka.tools.ProducerPerformance"), flags)
        }
        _ => {
            let configs = configs.join(" -X ");
            (
                Command::new(RDKAFKA),
                format!("-P -t bench -c {records} -s {bytes} -b {bootstrap} -a -1 -X {configs}"),
            )
        }
    };
    command.args(arguments.split(' '));
    Ok(command)
}

/// Runs a command, and returns its real, user and system time in seconds.
fn time_command(command: &Command) -> Result<[f64; 3]> {
    let mut shell = Command::new("bash");
    shell
        .env("LC_ALL", "C")
        .args(["-c", "TIMEFORMAT='%R %U %S'; time \"$@\"", "bash"])
        .arg(command.get_program())
        .args(command.get_args());
    let output = run_with_timeout(&mut shell, "", Duration::from_secs(300))?;
    ensure!(output.code == Some(0), "{}{}", output.stdout, output.stderr);
    let last_line = output.stderr.lines().last().unwrap_or_default();
    let times: Vec<f64> = last_line.split(' ').filter_map(|it| it.parse().ok()).collect();
    times.try_into().ok().context(output.stderr)
}
