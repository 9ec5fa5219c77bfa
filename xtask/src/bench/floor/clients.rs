//! Our producer beside Java's and librdkafka's, with their own measuring tools and the same settings, against one Ottla.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Java, NodeKind, ottla_binary, run_with_timeout};
use serde_json::{Value, json};

use super::contestant::Contestant;
use super::table::{KAFKA, OTTLA, RECORDS, SETTINGS, rounded};

/// librdkafka has it among its examples.
const RDKAFKA: &str = "rdkafka_performance";

pub(super) fn measure(rounds: u32) -> Result<Vec<Value>> {
    let (broker, mut runs) = (Contestant::broker(&SETTINGS[0], NodeKind::Ottla)?, Vec::new());
    let mut names = vec![OTTLA, KAFKA];
    if crate::process::exists(RDKAFKA) {
        names.push("librdkafka");
    } else {
        eprintln!("{RDKAFKA} is not on the path, so librdkafka is left out");
    }
    for round in 1..=rounds {
        for (records, bytes) in [(5_000_000, 100), (1_000_000, 1024)] {
            for name in &names {
                super::super::compare::create(&broker.address, "bench", "1")?;
                let [wall, user, system] = timed(&command(name, &broker.address, records, bytes)?)?;
                broker.clear()?;
                let figures = json!({
                    "client CPU, µs a record": rounded((user + system) * 1e6 / f64::from(records)),
                    RECORDS.name: rounded(f64::from(records) / wall),
                });
                eprintln!("round {round}, {bytes} bytes, {name}: {figures}");
                let scenario = format!(
                    "{} million records of {bytes} bytes, from the program's start to its end",
                    records / 1_000_000
                );
                runs.push(json!({"setting": "Producers, against one Ottla", "scenario": scenario, "contestant": name, "round": round, "figures": figures}));
            }
        }
        names.reverse();
    }
    Ok(runs)
}

fn command(name: &str, address: &str, records: u32, bytes: u32) -> Result<Command> {
    let settings = ["enable.idempotence=true", "batch.size=131072", "linger.ms=5"];
    let flags = format!(
        "--topic bench --num-records {records} --record-size {bytes} --throughput -1 --bootstrap-server {address} --command-property {}",
        settings.join(" ")
    );
    let (mut command, words) = match name {
        OTTLA => (Command::new(ottla_binary()?), format!("load producer {flags}")),
        KAFKA => (
            Java::find()?
                .with_flags(&["-Xmx512M"])
                .command(&[], "org.apache.kafka.tools.ProducerPerformance"),
            flags,
        ),
        _ => (
            Command::new(RDKAFKA),
            format!(
                "-P -t bench -c {records} -s {bytes} -b {address} -a -1 -X {}",
                settings.join(" -X ")
            ),
        ),
    };
    command.args(words.split(' '));
    Ok(command)
}

/// Seconds on the clock, in the program, and in the kernel.
fn timed(command: &Command) -> Result<[f64; 3]> {
    let mut shell = Command::new("bash");
    shell
        .env("LC_ALL", "C")
        .args(["-c", "TIMEFORMAT='%R %U %S'; time \"$@\"", "bash"])
        .arg(command.get_program())
        .args(command.get_args());
    let ran = run_with_timeout(&mut shell, "", Duration::from_secs(300))?;
    ensure!(ran.code == Some(0), "{}{}", ran.stdout, ran.stderr);
    let times: Vec<f64> = ran
        .stderr
        .lines()
        .last()
        .unwrap_or_default()
        .split(' ')
        .filter_map(|it| it.parse().ok())
        .collect();
    times.try_into().ok().context(ran.stderr)
}
