//! Tiered storage on Microsoft's emulator of Azure Blob Storage, with an account key and with a SAS token.

use std::process::Command;

use anyhow::{Result, ensure};
use openssl::{base64, hash::MessageDigest, pkey::PKey, sign::Signer};
use ottla_testkit::{Process, TempDir, free_port, http_exchange, peer_path, wait_for};

use crate::tiered_storage::{TIMEOUT, exercise_store};

const KEY: &[u8] = b"testsecret";

/// An account SAS for everything in the blob service.
fn sas_token() -> Result<String> {
    let key = PKey::hmac(KEY)?;
    let signed = "test\nrwdlac\nb\nsco\n\n2999-01-01T00:00:00Z\n\n\n2019-12-12\n";
    let signature =
        Signer::new(MessageDigest::sha256(), &key)?.sign_oneshot_to_vec(signed.as_bytes())?;
    let signature = base64::encode_block(&signature)
        .replace('+', "%2B")
        .replace('/', "%2F")
        .replace('=', "%3D");
    Ok(format!("sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2999-01-01T00:00:00Z&sig={signature}"))
}

#[test]
fn segments_are_copied_read_restored_and_deleted() -> Result<()> {
    ensure_peer!("azurite");
    let (dir, port, key) = (TempDir::new("azurite")?, free_port()?, base64::encode_block(KEY));
    let mut command = Command::new(peer_path("azurite/node_modules/.bin/azurite-blob"));
    command.args([
        "--blobHost",
        "127.0.0.1",
        "--blobPort",
        &port.to_string(),
        "--disableTelemetry",
        "--skipApiVersionCheck",
        "--silent",
    ]);
    command.env("AZURITE_ACCOUNTS", format!("test:{key}")).current_dir(dir.path());
    let _server = Process::start(&mut command, &dir.path().join("azurite.log"))?;
    let (address, token) = (format!("127.0.0.1:{port}"), sas_token()?);
    let create = || {
        http_exchange(&address, "PUT", &format!("/test/tier?restype=container&{token}"), "").ok()
    };
    let (status, body) = wait_for("Azurite", TIMEOUT, create)?;
    ensure!(status == 201, "creating the container failed with {status}: {body}");
    let [with_key, with_token] =
        [format!("AccountKey={key}"), format!("SharedAccessSignature={token}")].map(
            |credentials| {
                format!("AccountName=test;BlobEndpoint=http://{address}/test;{credentials}")
            },
        );
    // Only the reader has the token, because Azurite accepts none for a container's batch deletion.
    let name = "rsm.config.storage.azure.connection.string";
    exercise_store(
        &[("ottla.tier.url", "az://tier/prefix"), (name, &with_key)],
        Some((name, &with_token)),
    )
}
