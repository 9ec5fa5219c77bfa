//! One Kafka broker with one ZooKeeper server.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{
    Process, TempDir, free_port, peer_path, report_skip, responds_to_api_versions,
    run_with_timeout, tls_store_path, wait_until,
};

use super::{TIMEOUT, run_at};
use crate::tls_and_sasl::SCRAM;

const LOG4J: &str = "\
log4j.rootLogger=WARN,out
log4j.appender.out=org.apache.log4j.ConsoleAppender
log4j.appender.out.layout=org.apache.log4j.SimpleLayout
";

pub(super) struct ZooKeeperKafka {
    pub(super) plaintext: String,
    /// A listener with SCRAM over TLS, for the user `ada`.
    pub(super) secure: String,
    _processes: [Process; 2],
    _dir: TempDir,
}

impl ZooKeeperKafka {
    /// Returns `None` if the test must be skipped.
    pub(super) fn start(version: &str) -> Result<Option<Self>> {
        let jars = peer_path(&format!("kafka-zk/libs/{version}"));
        if !jars.exists() {
            report_skip("a source with ZooKeeper", "kafka-zk", "it has not been fetched");
            return Ok(None);
        }

        let dir = TempDir::new("zookeeper")?;
        let root = dir.path().display();
        std::fs::write(dir.path().join("log4j.properties"), LOG4J)?;
        let java = |class: &str| {
            let mut command = Command::new("java");
            command.args(["-Xmx384m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
            command.args(["-cp", &format!("{root}:{}/*", jars.display()), class]);
            command
        };

        let port = free_port()?;
        let config = format!(
            "dataDir={root}/zk\nclientPort={port}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n"
        );
        std::fs::write(dir.path().join("zk.properties"), config)?;
        let mut command = java("org.apache.zookeeper.server.ZooKeeperServerMain");
        let server = Process::start(
            command.arg(format!("{root}/zk.properties")),
            &dir.path().join("zk.log"),
        )?;

        let zookeeper = format!("127.0.0.1:{port}");
        let plaintext = format!("127.0.0.1:{}", free_port()?);
        let secure = format!("localhost:{}", free_port()?);
        let config = format!(
            "broker.id=1\nlog.dirs={root}/data\nzookeeper.connect={zookeeper}\nzookeeper.connection.timeout.ms=60000\n\
             zookeeper.session.timeout.ms=60000\nlisteners=PLAINTEXT://{plaintext},SASL_SSL://{secure}\n\
             sasl.enabled.mechanisms=SCRAM-SHA-256\nlistener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={SCRAM};\n\
             ssl.keystore.location={}\nssl.keystore.type=PKCS12\nssl.keystore.password=secret\n\
             log.retention.hours=720\nlog.cleaner.dedupe.buffer.size=4000000\noffsets.topic.num.partitions=2\n\
             offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\n\
             transaction.state.log.min.isr=1\ntransaction.state.log.num.partitions=1\n",
            tls_store_path("server.p12")
        );
        std::fs::write(dir.path().join("server.properties"), config)?;

        let mut add_user = java("kafka.admin.ConfigCommand");
        add_user.args(["--zookeeper", &zookeeper, "--alter", "--entity-type", "users"]);
        add_user.args(["--entity-name", "ada", "--add-config", "SCRAM-SHA-256=[password=hush]"]);
        let added = run_with_timeout(&mut add_user, "", TIMEOUT)?;
        ensure!(
            added.code == Some(0),
            "{}{}\n{}",
            added.stdout,
            added.stderr,
            server.output_tail()
        );

        let mut command = java("kafka.Kafka");
        let broker = Process::start(
            command.arg(format!("{root}/server.properties")),
            &dir.path().join("log"),
        )?;
        wait_until("the broker", TIMEOUT, || responds_to_api_versions(&plaintext, TIMEOUT))
            .with_context(|| broker.output_tail())?;

        Ok(Some(Self { plaintext, secure, _processes: [broker, server], _dir: dir }))
    }

    pub(super) fn create_topic(&self, name: &str, config: &str) -> Result<()> {
        let line = format!("topic create {name} --partitions 1 --replication-factor 1 -c {config}");
        run_at(&self.plaintext, &line, "").map(drop)
    }
}
