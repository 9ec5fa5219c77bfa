//! Tests of the image as a drop-in replacement for `apache/kafka`: standalone, in compose files and under
//! Testcontainers.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use ottla_testkit::wait_until;
use serde_json::Value;

use crate::container::{LaunchOptions, Network};
use crate::{
    TIMEOUT, capture_stdout, documented_commands, packages_dir, should_skip, tool_command,
};

#[test]
fn documented_commands_store_a_record_that_survives_the_container() -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }
    let commands = documented_commands("Container image")?;
    let last_word = |start| {
        commands
            .lines()
            .find(|line| line.starts_with(start))
            .and_then(|line| line.rsplit(' ').next())
            .context(start)
    };
    let image =
        format!("docker-archive:{}:{}", last_word("docker load")?, last_word("docker run")?);
    capture_stdout(tool_command("skopeo").args(["inspect", &image]).current_dir(packages_dir()?))?;
    let exec_commands: Vec<_> =
        commands.lines().filter(|line| line.contains("docker exec")).collect();
    let exec_commands = exec_commands
        .join("\n")
        .replace("docker exec -i ottla", "")
        .replace("docker exec ottla", "");
    let (network, options) = (
        Network::new(["ottla"])?,
        LaunchOptions { host: "ottla".into(), ..LaunchOptions::default() },
    );
    for expected in [1, 2] {
        let mut container = network.start(&options)?;
        container.wait_healthy()?;
        assert_eq!(
            container.run_script(&exec_commands)?.lines().filter(|line| *line == "hello").count(),
            expected
        );
        assert_eq!(
            container.run_script(
                "id -un; /opt/kafka/bin/kafka-topics.sh --bootstrap-server localhost:9092 --list"
            )?,
            "appuser\ngreetings\n"
        );
        ensure!(
            !container.process.output().contains("WARN"),
            "{}",
            container.process.output_tail()
        );
        container.stop()?;
    }
    Ok(())
}

/// `OTTLA_COMPOSE` is a colon-separated list of files to test instead of those in `compose/`.
#[test]
fn compose_files_for_the_apache_image_work() -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }
    let default_files = ["apart.yml", "tls.yml"].map(|name| {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/packages/compose").join(name)
    });
    let files: Vec<PathBuf> = std::env::var_os("OTTLA_COMPOSE")
        .map_or_else(|| default_files.into(), |list| std::env::split_paths(&list).collect());
    files
        .iter()
        .try_for_each(|file| run_compose_file(file).with_context(|| file.display().to_string()))
}

fn run_compose_file(file: &Path) -> Result<()> {
    let document: Value = serde_norway::from_slice(&std::fs::read(file)?)?;
    let services = document["services"].as_object().context("services")?;
    let network = Network::new(services.keys().map(String::as_str))?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut containers = Vec::new();
    for (name, service) in services {
        let variables = [&service["environment"]["<<"], &service["environment"]]
            .into_iter()
            .filter_map(Value::as_object)
            .flatten();
        let volumes = service["volumes"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|volume| volume.as_str()?.split_once(':'));
        containers.push(
            network.start(&LaunchOptions {
                host: name.clone(),
                environment: variables
                    .filter(|(key, _)| *key != "<<")
                    .map(|(key, value)| format!("{key}={}", text(value)))
                    .collect(),
                mounts: volumes
                    .map(|(from, mount_point)| (mount_point.to_owned(), file.with_file_name(from)))
                    .chain([network.tmp_mount(name)?])
                    .collect(),
                command: Vec::new(),
            })?,
        );
    }
    for (container, service) in containers.iter_mut().zip(services.values()) {
        container.wait_healthy()?;
        service["healthcheck"]["test"].as_str().map_or(Ok(()), |test| container.wait_for(test))?;
    }
    Ok(())
}

/// Imitates Testcontainers 2.0: the container waits until a start script that sets the advertised listeners is copied
/// in, and the test then waits for the log line that signals readiness.
#[test]
fn testcontainers_starts_it_as_apache_and_confluent_image() -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }
    let settings = "LISTENERS=PLAINTEXT://0.0.0.0:9092,BROKER://0.0.0.0:9093,CONTROLLER://0.0.0.0:9094 NODE_ID=1 \
        LISTENER_SECURITY_PROTOCOL_MAP=BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT INTER_BROKER_LISTENER_NAME=BROKER \
        PROCESS_ROLES=broker,controller CONTROLLER_LISTENER_NAMES=CONTROLLER CONTROLLER_QUORUM_VOTERS=1@localhost:9094 \
        OFFSETS_TOPIC_REPLICATION_FACTOR=1 OFFSETS_TOPIC_NUM_PARTITIONS=1 TRANSACTION_STATE_LOG_REPLICATION_FACTOR=1 \
        TRANSACTION_STATE_LOG_MIN_ISR=1 LOG_FLUSH_INTERVAL_MESSAGES=9223372036854775807 GROUP_INITIAL_REBALANCE_DELAY_MS=0";
    let id = "4L6g3nShT-eMCtK--X86sw";
    let network = Network::new(["kafka", "confluent"])?;
    for vendor in ["kafka", "confluent"] {
        let container = network.start(&LaunchOptions {
            host: vendor.into(),
            environment: settings
                .split(' ')
                .map(|pair| format!("KAFKA_{pair}"))
                .chain([format!("CLUSTER_ID={id}")])
                .collect(),
            command: ["sh", "-c", "while [ ! -f /tmp/start ]; do sleep 0.1; done; /tmp/start"]
                .map(String::from)
                .into(),
            mounts: [network.tmp_mount(vendor)?].into(),
        })?;
        let script = format!(
            "#!/bin/bash\nexport KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092,BROKER://{vendor}:9093\n/etc/{vendor}/docker/run"
        );
        container
            .run_script(&format!("cd /tmp; echo '{script}' > new; chmod +x new; mv new start"))?;
        let line = "Transitioning from RECOVERY to RUNNING";
        wait_until(line, TIMEOUT, || container.process.output().contains(line))
            .with_context(|| container.process.output_tail())?;
        let smoke_test = "ottla cluster id; echo one | kafka-console-producer --bootstrap-server localhost:9092 --topic t
                    ottla consume t --group g --from-beginning --count 1";
        assert_eq!(container.run_script(smoke_test)?, format!("{id}\none\n"));
    }
    Ok(())
}

#[test]
fn kafka_scripts_run_a_node_as_a_daemon() -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }
    let network = Network::new(["box"])?;
    let environment = ["CLUSTER_ID=box", "LOG_DIR=/tmp/logs"].map(String::from).into();
    let command = ["sleep", "300"].map(String::from).into();
    let mut container = network.start(&LaunchOptions {
        host: "box".into(),
        environment,
        command,
        mounts: [network.tmp_mount("box")?].into(),
    })?;
    container.run_script("kafka-server-start.sh -daemon /etc/kafka/docker/server.properties --override log.dirs=/tmp/data")?;
    container.wait_healthy()?;
    container.run_script("kafka-server-stop.sh --process-role=controller | grep 'No kafka server'; kafka-server-stop.sh --node 2 | grep USAGE")?;
    container.run_script("ottla cluster health; kafka-server-stop.sh")?;
    container.wait_for("grep ' stopped' /tmp/logs/kafkaServer.out")
}
