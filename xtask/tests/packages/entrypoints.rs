//! Custom commands that work in `apache/kafka` or Confluent's image, because they write to its directories or call its
//! scripts.

use anyhow::{Context, Result, ensure};
use ottla_testkit::wait_until;

use crate::container::{LaunchOptions, Network};
use crate::{TIMEOUT, should_skip};

const SETTINGS: &str = "LISTENERS=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9094 NODE_ID=1 BROKER_ID=1 \
    PROCESS_ROLES=broker,controller CONTROLLER_LISTENER_NAMES=CONTROLLER CONTROLLER_QUORUM_VOTERS=1@127.0.0.1:9094";

/// Each script starts a node, on which the command after it must then succeed.
const CASES: [(&str, &str, &str); 7] = [
    (
        "Testcontainers for Rust",
        "echo /etc/kafka/docker/run > /opt/kafka/start.sh; chmod 755 /opt/kafka/start.sh; /opt/kafka/start.sh",
        "test -e /var/lib/kafka/data/meta.properties",
    ),
    (
        "Testcontainers for Go",
        r#"cd /etc/confluent/docker; source ./bash-config; sed -i /ZOOKEEPER/d configure; : > ensure
           echo 'kafka-storage format -g -t "$(kafka-storage random-uuid)" -c /etc/kafka/kafka.properties' >> configure
           ./configure; ./launch"#,
        "test -e /var/lib/kafka/data/meta.properties",
    ),
    (
        "Testcontainers for Python",
        "cd /etc/confluent/docker; echo 'kafka-storage format -g -t python -c /etc/kafka/kafka.properties' >> configure
         sh -c '. ./bash-config; ./configure; ./launch'",
        "ottla cluster id | grep -x python",
    ),
    (
        "Confluent's steps",
        "cd /etc/confluent/docker; ./configure; ./ensure; ./launch",
        "ottla cluster id | grep -x 4L6g3nShT-eMCtK--X86sw",
    ),
    (
        "other directories, and Apache's steps",
        "export KAFKA_LOG_DIRS=/opt/kafka/data KAFKA_METADATA_LOG_DIR=/var/lib/kafka/metadata
         touch /etc/kafka/jaas.conf /usr/logs/a; cd /etc/kafka/docker
         . ./bash-config; . ./configureDefaults; . ./configure; /__cacert_entrypoint.sh ./launch",
        "test -e /opt/kafka/data/meta.properties -a -e /var/lib/kafka/metadata/meta.properties",
    ),
    (
        "a changed step",
        "echo 'export KAFKA_NUM_PARTITIONS=7' >> /etc/kafka/docker/configure; /etc/kafka/docker/run",
        "ottla topic create t | grep '7 partitions'",
    ),
    (
        "SCRAM users",
        "export KAFKA_LOG_DIRS=/var/lib/kafka/data; file=/opt/kafka/config/server.properties
         kafka-run-class.sh kafka.docker.KafkaDockerWrapper setup --default-configs-dir /etc/kafka/docker \
             --mounted-configs-dir /mnt/shared/config --final-configs-dir /opt/kafka/config
         rm -r $KAFKA_LOG_DIRS/*
         kafka-run-class.sh kafka.tools.StorageTool format -t $CLUSTER_ID -c $file -S 'SCRAM-SHA-256=[name=ada,password=p]'
         kafka-server-start.sh $file",
        "ottla user list | grep ada",
    ),
];

#[test]
fn custom_commands_start_a_node() -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }

    for (name, script, check) in CASES {
        let network = Network::new(["kafka"])?;
        let variables = SETTINGS.split(' ').map(|pair| format!("KAFKA_{pair}"));
        let container = network.start_writable(&LaunchOptions {
            host: "kafka".into(),
            environment: variables
                .chain(["CLUSTER_ID=4L6g3nShT-eMCtK--X86sw".to_owned()])
                .collect(),
            command: ["bash", "-ec", script].map(String::from).into(),
            ..LaunchOptions::default()
        })?;

        let line = "Kafka Server started";
        wait_until(line, TIMEOUT, || container.process.output().contains(line))
            .with_context(|| format!("{name}: {}", container.process.output_tail()))?;
        container.run_script(check).context(name)?;
    }
    Ok(())
}

#[test]
fn container_is_healthy_without_a_node_only_if_it_is_to_run_none() -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }

    let network = Network::new(["tools"])?;
    let container = network.start(&LaunchOptions {
        host: "tools".into(),
        command: ["sleep", "300"].map(String::from).into(),
        ..LaunchOptions::default()
    })?;

    let check = "/usr/libexec/ottla/healthcheck";
    container.run_script(check)?;

    // The second script's own command line shows a node that is yet to start.
    for script in
        [format!("KAFKA_NODE_ID=1 {check}"), format!("{check} || exit; : /etc/kafka/docker/run")]
    {
        ensure!(container.run_script(&script).is_err(), "{script}");
    }
    Ok(())
}
