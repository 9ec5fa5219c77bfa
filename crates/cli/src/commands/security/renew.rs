//! `ottla security renew`: issues new node certificates from the CA that `ottla security init` created.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_tls::{Authority, CertificateInfo, ServerTls, StoreType, TlsSettings};
use ottla_types::Secret;
use serde::Serialize;

use super::{DEFAULT_CERT_DAYS, backdated_validity, parse_days, tls_failure};
use crate::output::{Render, Text};

/// Arguments of `ottla security renew`.
#[derive(Debug, Args)]
pub(crate) struct RenewArgs {
    /// Directory created by `ottla security init`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Path to the CA private key; defaults to ca-key.pem in the directory created by `ottla security init`
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    /// Validity of the new certificates, in days or with a unit (90d, 12w), at most 3650 days; they expire no later
    /// than the CA certificate
    #[arg(long, value_name = "DAYS", default_value_t = DEFAULT_CERT_DAYS, value_parser = parse_days)]
    days: u32,
}

/// The files that were written.
#[derive(Serialize)]
pub(super) struct RenewReport {
    days: u32,
    files: Vec<String>,
}

pub(super) fn run(args: &RenewArgs) -> Result<RenewReport, Failure> {
    let directory = &args.directory;
    let key = args.ca_key.clone().unwrap_or_else(|| directory.join("ca-key.pem"));
    let authority = Authority::open(
        &read_text_file(&directory.join("ca.pem"))?,
        &Secret::from(read_text_file(&key)?),
        &key.display().to_string(),
    );
    let authority = authority.map_err(tls_failure)?;

    let nodes =
        fs::read_dir(directory)?.filter_map(|entry| Some(entry.ok()?.path().join("node.pem")));
    let mut nodes: Vec<PathBuf> = nodes.filter(|path| path.is_file()).collect();
    nodes.sort();
    if nodes.is_empty() {
        let message = format!("no node-N/node.pem found in {}", directory.display());
        return Err(Failure::new(Exit::NotFound, message));
    }

    let mut files = Vec::new();
    for path in nodes {
        let CertificateInfo { name, hosts, .. } = read_certificate(&path)?;
        let name = name.strip_prefix("CN=").unwrap_or(&name);
        let issued = authority
            .issue(name, &hosts, backdated_validity(args.days.into()))
            .map_err(tls_failure)?;
        replace_secret_file(&path, &format!("{}{}", issued.key.expose(), issued.certificate))?;
        files.push(path.display().to_string());
    }

    Ok(RenewReport { days: args.days, files })
}

fn read_text_file(path: &Path) -> Result<String, Failure> {
    ottla_cli_support::read_secrets(path).map_err(|error| {
        let message = format!("failed to read {}: {error}", path.display());
        Failure::new(Exit::NotFound, message)
            .with_hint("If the CA key was moved, specify it with --ca-key.")
    })
}

/// Reads the subject and hosts of the certificate being replaced.
fn read_certificate(path: &Path) -> Result<CertificateInfo, Failure> {
    let mut settings = TlsSettings::default();
    settings.key_store = Some(path.to_owned());
    settings.key_store_type = StoreType::Pem;
    let certificate = ServerTls::server(settings).map_err(tls_failure)?.certificate();
    certificate.ok_or_else(|| {
        Failure::new(Exit::Failed, format!("{} contains no certificate", path.display()))
    })
}

/// Atomically replaces a secret file, preserving its owner and permissions, since the node may run as a different user.
fn replace_secret_file(path: &Path, content: &str) -> Result<(), Failure> {
    let write = || -> io::Result<()> {
        let temp_path = path.with_extension("new");
        let old = fs::metadata(path)?;
        let mut options = fs::OpenOptions::new();
        let mut file =
            options.write(true).create(true).truncate(true).mode(0o600).open(&temp_path)?;
        file.write_all(content.as_bytes())?;
        let created = file.metadata()?;
        if (created.uid(), created.gid()) != (old.uid(), old.gid()) {
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
        }
        file.set_permissions(old.permissions())?;
        fs::rename(&temp_path, path)
    };
    write().map_err(|error| {
        Failure::new(Exit::Failed, format!("failed to write {}: {error}", path.display()))
    })
}

impl Render for RenewReport {
    fn text(&self, text: &mut Text) {
        for file in &self.files {
            text.line(file);
        }
        text.blank_line();
        text.line(format!(
            "Certificates are valid for {}. Copy each file to the same path on its node's machine; the node reloads it \
             within a minute.",
            pluralize(self.days, "day")
        ));
    }
}
