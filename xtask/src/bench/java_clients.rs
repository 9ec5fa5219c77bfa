//! The `java` suite: the broker's CPU time under Kafka's own perf tools, with default settings on both sides.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Java, NodeOptions};

use super::compare::Arguments;
use super::contestant::{BASELINE, Contestant, KAFKA};
use super::driver::Driver;
use super::results::Results;

pub(super) const SUITE: &str = "java";
pub(super) const SCENARIOS: [&str; 4] =
    [PRODUCE_LARGE.name, CONSUME.name, PRODUCE_SMALL.name, PRODUCE_WIDE.name];

/// Kafka's CPU time per GB settles after about 2 GB.
const WARM_UP_ROUNDS: u32 = 2;
const TOOL_TIMEOUT: Duration = Duration::from_secs(600);

/// One run of a perf tool.
#[derive(Clone, Copy)]
struct Scenario {
    name: &'static str,
    title: &'static str,
    records: u32,
    record_bytes: u32,
    partitions: u32,
}

const PRODUCE_LARGE: Scenario = Scenario {
    name: "produce-1k",
    title: "Produce 1 KiB records",
    records: 1_000_000,
    record_bytes: 1024,
    partitions: 1,
};
const CONSUME: Scenario =
    Scenario { name: "consume", title: "Consume 1 KiB records", ..PRODUCE_LARGE };
const PRODUCE_SMALL: Scenario = Scenario {
    name: "produce-100",
    title: "Produce 100-byte records",
    records: 4_000_000,
    record_bytes: 100,
    partitions: 1,
};
const PRODUCE_WIDE: Scenario = Scenario {
    name: "produce-wide",
    title: "Produce 1 KiB records to 100 partitions",
    partitions: 100,
    ..PRODUCE_LARGE
};

/// The runs on each topic: the consumer reads what the producer before it wrote.
const TURNS: [&[Scenario]; 3] = [&[PRODUCE_LARGE, CONSUME], &[PRODUCE_SMALL], &[PRODUCE_WIDE]];

struct Measurement {
    cpu_seconds_per_gb: f64,
    records_per_second: f64,
}

pub(super) fn measure(arguments: &Arguments, driver: &Driver, results: &mut Results) -> Result<()> {
    let is_selected = |scenario: &Scenario| arguments.selects(SUITE, scenario.name);
    let turns: Vec<&[Scenario]> = TURNS
        .iter()
        .filter_map(|turn| Some(&turn[..=turn.iter().rposition(is_selected)?]))
        .collect();
    let start = |broker| Contestant::start(&broker, 1, NodeOptions::default());
    let mut contestants = arguments.brokers().into_iter().map(start).collect::<Result<Vec<_>>>()?;
    if arguments.includes(BASELINE) {
        contestants.push(Contestant::start_baseline(driver, 1, "fsync")?);
    }
    for contestant in &contestants {
        if is_selected(&CONSUME) {
            // The first group makes a broker create `__consumer_offsets`.
            run_turn(
                contestant,
                &[PRODUCE_LARGE, CONSUME].map(|it| Scenario { records: 1000, ..it }),
            )?;
        }
        if contestant.name == KAFKA {
            for turn in (0..arguments.warm_up_rounds(WARM_UP_ROUNDS)).flat_map(|_| &turns) {
                run_turn(contestant, turn)?;
            }
        }
    }
    for _ in 0..arguments.slow_suite_rounds() {
        for (turn, contestant) in
            turns.iter().flat_map(|turn| contestants.iter().map(move |it| (turn, it)))
        {
            let measured = turn.iter().zip(run_turn(contestant, turn)?);
            for (scenario, it) in measured.filter(|(scenario, _)| is_selected(scenario)) {
                for (metric, value) in
                    [("CPU, s/GB", it.cpu_seconds_per_gb), ("records/s", it.records_per_second)]
                {
                    results.add([SUITE, scenario.title, metric], &contestant.name, Some(value));
                }
            }
        }
        contestants.reverse();
    }
    Ok(())
}

/// Runs Kafka's producer against the topic `bench`, and returns its records per second.
pub(super) fn produce(contestant: &Contestant, records: u32, record_bytes: u32) -> Result<f64> {
    let scenario = Scenario { records, record_bytes, ..PRODUCE_LARGE };
    Ok(scenario.run(contestant)?.records_per_second)
}

fn run_turn(contestant: &Contestant, turn: &[Scenario]) -> Result<Vec<Measurement>> {
    contestant.create_topic_with_partitions(turn.first().context("an empty turn")?.partitions)?;
    let run = |it: &Scenario| {
        it.run(contestant).with_context(|| format!("{} on {}", it.name, contestant.name))
    };
    let measured = turn.iter().map(run).collect::<Result<_>>()?;
    contestant.delete_topic()?;
    Ok(measured)
}

impl Scenario {
    fn run(&self, contestant: &Contestant) -> Result<Measurement> {
        let (Self { records, record_bytes, .. }, bootstrap) = (*self, &contestant.bootstrap);
        let mut flags =
            format!("--bootstrap-server {bootstrap} --topic bench --num-records {records}");
        let (tool, parse): (_, fn(&str) -> _) = if self.name == CONSUME.name {
            ("org.apache.kafka.tools.ConsumerPerformance", parse_consumer_summary)
        } else {
            flags += &format!(" --record-size {record_bytes} --throughput -1");
            ("org.apache.kafka.tools.ProducerPerformance", parse_producer_summary)
        };
        let java = Java::find()?.with_flags(&["-Xmx512M"]);
        let before = contestant.cpu_seconds()?;
        let output = java.run(tool, &flags.split(' ').collect::<Vec<_>>(), "", TOOL_TIMEOUT)?;
        let cpu_seconds = contestant.cpu_seconds()? - before;
        // Both tools exit with 0 even if records are missing, but count only the others.
        let summary = output.stdout.lines().last().and_then(parse);
        let (count, records_per_second) = summary.unwrap_or_default();
        ensure!(
            output.code == Some(0) && count == records,
            "the tool reported {count} of {records} records\n{}{:.2000}",
            output.stdout,
            output.stderr
        );
        let gigabytes = f64::from(records) * f64::from(record_bytes) / 1e9;
        Ok(Measurement { cpu_seconds_per_gb: cpu_seconds / gigabytes, records_per_second })
    }
}

/// Returns the number of records, and their rate per second.
fn parse_producer_summary(line: &str) -> Option<(u32, f64)> {
    let (count, rest) = line.split_once(" records sent, ")?;
    Some((count.parse().ok()?, parse_decimal(rest.split_once(' ')?.0)?))
}

/// Like [`parse_producer_summary`]; the rate excludes the time to join the group.
pub(super) fn parse_consumer_summary(line: &str) -> Option<(u32, f64)> {
    let fields: Vec<&str> = line.split(", ").collect();
    Some((fields.get(4)?.parse().ok()?, parse_decimal(fields.get(9)?)?))
}

/// The tools use the decimal separator of the user's locale.
fn parse_decimal(text: &str) -> Option<f64> {
    text.replace(',', ".").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summaries_give_the_count_and_the_rate() {
        let produced =
            "1000 records sent, 2500,500000 records/sec (2,44 MB/sec), 9,10 ms avg latency";
        assert_eq!(parse_producer_summary(produced), Some((1000, 2500.5)));
        let consumed = "2026-01-02 03:04:05:006, 2026-01-02 03:04:06:006, 0.9766, 0.9766, 1000, 1000.0000, 750, 250, 3.9063, 4000.0000";
        assert_eq!(parse_consumer_summary(consumed), Some((1000, 4000.0)));
        assert_eq!(
            (parse_producer_summary(consumed), parse_consumer_summary(produced)),
            (None, None)
        );
    }
}
