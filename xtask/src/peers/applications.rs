//! The peers of `cargo xtask conformance --only applications`. They are large, so they are fetched only by name.

use super::{JAVA_PROGRAMS, Peer, clients, jars};

/// Each peer has a test module with the same name in `crates/conformance/tests/it/applications`.
pub(super) const PEERS: &[Peer] = &[
    Peer {
        name: "azurite",
        description: "Azurite 3.35.0, an emulator of Azure Blob Storage (npm)",
        required_programs: &[("node", "nodejs"), ("npm", "npm")],
        required_in_ci: true,
        fetch: clients::fetch_azurite,
    },
    Peer {
        name: "debezium",
        description: "Debezium 3.7.1 and Kafka Connect (Maven), PostgreSQL 15 (Debian 12)",
        required_programs: &[
            ("java", "openjdk-17-jdk-headless"),
            ("javac", "openjdk-17-jdk-headless"),
            ("mvn", "maven"),
            ("sha256sum", "coreutils"),
            ("apt-get", "apt"),
            ("dpkg-deb", "dpkg"),
            ("sh", "dash"),
        ],
        required_in_ci: true,
        fetch: |workspace| {
            jars::KAFKA.fetch(workspace)?;
            jars::DEBEZIUM.fetch(workspace)?;
            clients::fetch_postgresql(workspace)
        },
    },
    Peer {
        name: "flink",
        description: "Apache Flink 2.0.2 and its Kafka connector (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: true,
        fetch: |workspace| jars::FLINK.fetch(workspace),
    },
    Peer {
        name: "quix",
        description: "Quix Streams 3.28.1 (PyPI)",
        required_programs: &[("python3", "python3-venv"), ("sh", "dash")],
        required_in_ci: true,
        fetch: clients::fetch_quix_streams,
    },
    Peer {
        name: "seaweedfs",
        description: "SeaweedFS 4.18, an S3 server (conda-forge)",
        required_programs: &[],
        required_in_ci: true,
        fetch: clients::fetch_seaweedfs,
    },
    Peer {
        name: "spark",
        description: "Apache Spark 4.3.0 and its Kafka connector (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: true,
        fetch: |workspace| jars::SPARK.fetch(workspace),
    },
    Peer {
        name: "spring",
        description: "Spring for Apache Kafka 4.0.9 (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: true,
        fetch: |workspace| jars::SPRING.fetch(workspace),
    },
];
