//! Tiered storage on SeaweedFS. The GCS client uses it too, because the XML API of GCS has the same requests as S3.

use std::process::Command;

use anyhow::{Context as _, Result};
use ottla_testkit::{Process, TempDir, free_port, http_exchange, peer_path, wait_until};

use serde_json::json;

use crate::tiered_storage::{TIMEOUT, exercise_store};

/// Starts a server with the bucket `tier`, and returns its URL. It also accepts anonymous requests.
fn start(dir: &TempDir) -> Result<(Process, String)> {
    let mut command = Command::new(peer_path("seaweedfs/conda/bin/weed"));
    command.args([
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-master.telemetry=false",
        "-master.peers=none",
        "-master.volumeSizeLimitMB=64",
    ]);
    command.args([
        "-volume.max=100",
        "-filer.localSocket=f.sock",
        "-s3",
        "-s3.localSocket=s.sock",
        "-s3.port.iceberg=0",
    ]);
    let identities = json!({"identities": [
        {"name": "anonymous", "actions": ["Admin", "Read", "Write", "List"]},
        {"name": "broker", "credentials": [{"accessKey": "testkey", "secretKey": "testsecret"}], "actions": ["Admin"]},
    ]});
    std::fs::write(dir.path().join("s3.json"), identities.to_string())?;
    command.arg("-s3.config=s3.json");
    let mut port = 0;
    for part in ["master", "volume", "filer", "s3"] {
        port = free_port()?;
        command
            .args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", free_port()?)]);
    }
    command
        .env_remove("AWS_ACCESS_KEY_ID")
        .env_remove("AWS_SECRET_ACCESS_KEY")
        .current_dir(dir.path());
    let (server, address) =
        (Process::start(&mut command, &dir.path().join("weed.log"))?, format!("127.0.0.1:{port}"));
    wait_until("SeaweedFS", TIMEOUT, || {
        http_exchange(&address, "PUT", "/tier", "").is_ok_and(|(status, _)| status == 200)
    })
    .with_context(|| server.output_tail())?;
    Ok((server, format!("http://{address}")))
}

#[test]
fn segments_are_copied_read_restored_and_deleted() -> Result<()> {
    ensure_peer!("seaweedfs");
    let dir = TempDir::new("seaweedfs")?;
    let (_server, url) = start(&dir)?;
    exercise_store(
        &[
            ("ottla.tier.url", "s3://tier/s3"),
            ("rsm.config.storage.s3.endpoint.url", &url),
            ("rsm.config.storage.aws.access.key.id", "testkey"),
            ("rsm.config.storage.aws.secret.access.key", "testsecret"),
        ],
        None,
    )?;
    exercise_store(
        &[
            ("ottla.tier.url", "gs://tier/gcs"),
            ("rsm.config.storage.gcs.endpoint.url", &url),
            ("rsm.config.storage.gcs.credentials.default", "false"),
        ],
        None,
    )
}
