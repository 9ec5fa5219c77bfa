//! `ottla security`: generates certificates, passwords and configs for a secure cluster.
//!
//! `files` defines the file contents; this module generates the secrets and writes the files.

mod files;
mod renew;

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::net::Ipv6Addr;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::{Args, Subcommand};
use ottla_admin::text::shell_quote;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::{pluralize, random_uuid};
use ottla_tls::{Authority, TlsError, Validity, trust_store};
use ottla_types::format_with_causes;
use ottla_types::{Secret, WallTime};
use serde::Serialize;

use self::files::{Node, OutputFile, SecurityPlan, User};
use crate::output::{Render, Text};
use crate::terminal::Terminal;
use crate::units::parse_duration;

/// Commands of `ottla security`.
#[derive(Debug, Subcommand)]
pub(crate) enum SecurityCommand {
    /// Generate a CA, certificates, users, and node and client configs for a secure cluster
    ///
    /// Only writes files, and never overwrites existing ones. Files with secrets are readable only by their owner. The
    /// user admin is a super user; grant permissions to other users with `ottla acl grant`.
    Init(InitArgs),
    /// Issue new node certificates in a directory created by `init`
    Renew(renew::RenewArgs),
}

/// Arguments of `ottla security init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Output directory; must be new or empty
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Number of nodes, at most 100; defaults to one per host
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=100))]
    nodes: Option<u16>,
    /// Comma-separated advertised host names: one per node, or a single one for all nodes; defaults to localhost
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Parent of the nodes' log directories (log.dirs=DATA/node-N); defaults to /var/lib/ottla if DIR is under /etc,
    /// and otherwise each node stores its data in DIR/node-N/data
    #[arg(long, value_name = "DATA")]
    data_dir: Option<PathBuf>,
    /// Create this user in addition to admin (repeatable)
    #[arg(long = "user", value_name = "NAME")]
    users: Vec<String>,
    /// Validity of the node certificates, in days or with a unit (90d, 12w), at most 3650 days
    #[arg(long, value_name = "DAYS", default_value_t = DEFAULT_CERT_DAYS, value_parser = parse_days)]
    days: u32,
    /// Serve the schema registry on port 8081 of each node, or the next ports if nodes share a host, and add it to the
    /// Java client configs
    #[arg(long)]
    schema_registry: bool,
}

/// The longest certificate validity that all common clients accept.
const DEFAULT_CERT_DAYS: u32 = 825;
/// Validity of the CA certificate. It is long so that node certificates can be renewed without new client files.
const CA_VALIDITY_DAYS: u32 = 3650;
const DAY: Duration = Duration::from_secs(86_400);
const ADMIN: &str = "admin";
/// The directory that the Debian package's service can write to.
const SYSTEM_DATA_DIR: &str = "/var/lib/ottla";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct InitReport {
    directory: String,
    cluster_id: String,
    /// Validity of the node certificates, in days.
    days: u32,
    bootstrap_servers: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_registry_url: Option<String>,
    /// Path of each node's server.properties.
    nodes: Vec<String>,
    /// Each node's `log.dirs`.
    log_dirs: Vec<String>,
    users: Vec<CreatedUser>,
    /// Whether the files are where the Debian package's service would read them.
    #[serde(skip)]
    is_for_service: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CreatedUser {
    name: String,
    /// Directory that contains the user's client configs.
    directory: String,
}

pub(crate) fn run(command: SecurityCommand, terminal: Terminal) -> Result<Exit, Failure> {
    match command {
        SecurityCommand::Init(args) => terminal.print(&init(&args)?)?,
        SecurityCommand::Renew(args) => terminal.print(&renew::run(&args)?)?,
    }
    Ok(Exit::Ok)
}

fn init(args: &InitArgs) -> Result<InitReport, Failure> {
    let directory = std::path::absolute(&args.directory)?;
    let is_non_empty = std::fs::read_dir(&directory).is_ok_and(|mut found| found.next().is_some());
    if is_non_empty || directory.is_file() {
        let message = format!("{} already exists and is not empty", directory.display());
        let hint = "Existing files are never overwritten: specify a new directory, or use `ottla security renew` to \
             issue new node certificates in an existing one.";
        return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
    }

    let hosts = node_hosts(args.nodes, &args.hosts)?;
    let cluster_id = random_uuid()?.to_string();
    let authority = Authority::new(
        &format!("CA of cluster {cluster_id}"),
        backdated_validity(CA_VALIDITY_DAYS.into()),
    );
    let authority = authority.map_err(tls_failure)?;

    let mut plan = SecurityPlan {
        directory: path_for_properties(&directory)?,
        cluster_id,
        authority: authority.certificate_and_key().clone(),
        node_password: random_password(),
        has_schema_registry: args.schema_registry,
        nodes: Vec::new(),
        users: Vec::new(),
    };

    for (id, (host, port)) in (1..).zip(files::assign_ports(&hosts)) {
        let issued = authority.issue(
            &format!("node-{id}"),
            &files::certificate_hosts(&host),
            backdated_validity(args.days.into()),
        );
        let log_dir = log_dir(&directory, args.data_dir.as_deref(), id)?;
        plan.nodes.push(Node { id, host, port, log_dir, identity: issued.map_err(tls_failure)? });
    }

    for name in validate_users(&args.users)? {
        let store_password = random_password();
        let salt: [u8; 20] = ottla_sys::random_bytes();
        let store = trust_store(&plan.authority.certificate, &store_password, &salt)
            .map_err(tls_failure)?;
        plan.users.push(User {
            name,
            password: random_password(),
            trust_store_bytes: store,
            store_password,
        });
    }

    write_files(&directory, &plan.files())?;
    Ok(InitReport::new(plan, args.days))
}

/// Parses `--days`: a number, or a duration with units that is a whole number of days.
fn parse_days(text: &str) -> Result<u32, String> {
    let with_units = || {
        let millis = u128::from(parse_duration(text)?);
        let day = DAY.as_millis();
        if millis % day != 0 {
            return None;
        }
        u32::try_from(millis / day).ok()
    };

    let days = text.parse().ok().or_else(with_units);
    days.filter(|days| (1..=CA_VALIDITY_DAYS).contains(days)).ok_or_else(|| {
        format!("expected 1 to {CA_VALIDITY_DAYS} whole days, such as 90, 90d or 12w")
    })
}

/// The `log.dirs` of a node whose config is generated in `directory`.
fn log_dir(directory: &Path, data_dir: Option<&Path>, node_id: u16) -> Result<String, Failure> {
    let node = format!("node-{node_id}");
    let path = match data_dir {
        Some(data_dir) => std::path::absolute(data_dir)?.join(node),
        None if is_under_etc(directory) => Path::new(SYSTEM_DATA_DIR).join(node),
        None => directory.join(node).join("data"),
    };
    let text = path_for_properties(&path)?;
    if text.contains(',') {
        let message = format!("{text}: log.dirs is a list, so a directory cannot contain a comma");
        return Err(Failure::usage(message).with_hint("Specify another directory with --data-dir."));
    }
    Ok(text)
}

/// Whether a directory, which may not exist yet, is under /etc as written or after resolving links and `..`.
fn is_under_etc(directory: &Path) -> bool {
    let resolved = directory.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    directory.starts_with("/etc") || resolved.is_some_and(|path| path.starts_with("/etc"))
}

/// The host of each node.
fn node_hosts(nodes: Option<u16>, hosts: &[String]) -> Result<Vec<String>, Failure> {
    let count = nodes.map_or_else(|| hosts.len().max(1), usize::from);
    // An IPv6 address needs brackets when a port follows.
    let bracketed = |host: &String| match host.parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]"),
        Err(_) => host.clone(),
    };
    let hosts: Vec<String> = hosts.iter().map(bracketed).collect();
    match hosts.as_slice() {
        [] => Ok(vec!["localhost".to_owned(); count]),
        [one] => Ok(vec![one.clone(); count]),
        all if all.len() == count => Ok(all.to_vec()),
        all => {
            let message = format!(
                "got {} but {} hosts: specify one host per node, or a single host for all",
                pluralize(count, "node"),
                all.len()
            );
            Err(Failure::usage(message))
        }
    }
}

/// Validates the user names, and returns admin followed by the others, without duplicates.
fn validate_users(others: &[String]) -> Result<Vec<String>, Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    let mut all = vec![ADMIN.to_owned()];
    for user in others {
        if user.is_empty()
            || user.starts_with('.')
            || !user.chars().all(is_allowed)
            || user == files::NODE_USER
        {
            let message = format!(
                "invalid --user {user:?}: use only letters, digits and . _ - @, do not start with a dot, and do \
                 not use the reserved name {}",
                files::NODE_USER
            );
            return Err(Failure::usage(message)
                .with_hint("Use `ottla user add` to create users with other names."));
        }
        if !all.contains(user) {
            all.push(user.clone());
        }
    }
    Ok(all)
}

/// 24 random bytes in URL-safe base64, which needs no quoting.
fn random_password() -> Secret {
    URL_SAFE_NO_PAD.encode(ottla_sys::random_bytes::<24>()).into()
}

/// A validity period of `days` days, backdated by an hour to allow for clock skew.
fn backdated_validity(days: u64) -> Validity {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = WallTime::from_millis(0).plus(now);
    let days = u32::try_from(days).unwrap_or(u32::MAX);
    Validity { begins: now.minus(Duration::from_secs(3600)), expires: now.plus(DAY * days) }
}

fn tls_failure(error: TlsError) -> Failure {
    Failure::usage(format_with_causes(&error))
}

fn path_for_properties(path: &Path) -> Result<String, Failure> {
    let text = path.to_str().filter(|text| !text.contains(['\n', '\\', '\'']));
    text.map(str::to_owned).ok_or_else(|| {
        Failure::usage(format!("{}: this path cannot be used in a properties file", path.display()))
    })
}

/// Creates the files; those with secrets are readable only by their owner.
fn write_files(directory: &Path, files: &[OutputFile]) -> Result<(), Failure> {
    for file in files {
        let path = directory.join(&file.name);
        let to_failure = |error: std::io::Error| {
            Failure::new(Exit::Failed, format!("failed to write {}: {error}", path.display()))
        };
        if let Some(dir) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o755).create(dir).map_err(to_failure)?;
        }
        let mode = if file.secret { 0o600 } else { 0o644 };
        let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path);
        opened.and_then(|mut opened| opened.write_all(&file.content)).map_err(to_failure)?;
    }
    Ok(())
}

impl InitReport {
    fn new(plan: SecurityPlan, days: u32) -> Self {
        let config = |node| plan.node_file_path(node, "server.properties");
        let user = |user: &User| CreatedUser {
            name: user.name.clone(),
            directory: plan.user_file_path(user, ""),
        };
        Self {
            days,
            bootstrap_servers: plan.bootstrap_servers(),
            schema_registry_url: plan.schema_registry_url(),
            nodes: plan.nodes.iter().map(config).collect(),
            log_dirs: plan.nodes.iter().map(|node| node.log_dir.clone()).collect(),
            users: plan.users.iter().map(user).collect(),
            is_for_service: is_under_etc(Path::new(&plan.directory)),
            directory: plan.directory,
            cluster_id: plan.cluster_id,
        }
    }

    /// The commands that start node-1 as the Debian package's service, whose user must own the files and the data.
    fn service_commands(&self, text: &mut Text) {
        let node = format!("{}/node-1", self.directory);
        let file = |name: &str| shell_quote(&format!("{node}/{name}"));
        let config = "/etc/ottla/server.properties";
        match self.log_dirs.first().filter(|dir| !Path::new(dir).starts_with(SYSTEM_DATA_DIR)) {
            None => text.line("With the Debian package:"),
            Some(log_dir) => text.line(format!(
                "With the Debian package, create {log_dir} for the user ottla, add it to ReadWritePaths= with \
                 `systemctl edit ottla`, and run:"
            )),
        }
        text.line(format!("  sudo chown -R ottla: {}", shell_quote(&node)));
        text.line(format!("  sudo install -o ottla -m 600 {} {config}", file("server.properties")));
        text.line(format!(
            "  sudo -u ottla ottla storage format -c {config} -t {} --add-scram @{}",
            self.cluster_id,
            file(files::INITIAL_USERS_FILE)
        ));
        text.line("  sudo systemctl enable --now --no-block ottla");
    }
}

impl Render for InitReport {
    fn text(&self, text: &mut Text) {
        let Self { directory, cluster_id, .. } = self;
        let users: Vec<&str> = self.users.iter().map(|user| user.name.as_str()).collect();
        text.line(format!("Created the files for a secure cluster in {directory}."));
        text.field(
            "nodes",
            format!(
                "{}, with certificates valid for {}",
                self.nodes.len(),
                pluralize(self.days, "day")
            ),
        );
        text.field("users", users.join(", "));
        if let Some(log_dir) = self.log_dirs.first() {
            text.field("log.dirs", format!("{log_dir} on node-1"));
        }
        if let Some(url) = &self.schema_registry_url {
            text.field("schema registry", url);
        }

        text.blank_line();
        text.line("Copy each node's directory to the same path on its machine and start the node. For node-1:");
        if self.is_for_service {
            self.service_commands(text);
            text.line("Without the package:");
        }
        text.line(format!("  cd {}", shell_quote(&format!("{directory}/node-1"))));
        text.line(format!(
            "  ottla storage format --cluster-id {cluster_id} --config server.properties --add-scram @{}",
            files::INITIAL_USERS_FILE
        ));
        text.line("  ottla server server.properties");

        text.blank_line();
        text.line(format!(
            "Then connect as {ADMIN}, a super user, and grant permissions to other users:"
        ));
        if let Some(admin) = self.users.first() {
            let settings = format!("{}/client.properties", admin.directory);
            text.line(format!("  export OTTLA_BROKERS={}", shell_quote(&self.bootstrap_servers)));
            text.line(format!("  export OTTLA_CLIENT_CONFIG={}", shell_quote(&settings)));
        }
        text.line("  ottla topic create orders");
        let other = users.get(1).unwrap_or(&"ada");
        if users.len() < 2 {
            text.line(format!("  ottla user add {other} < FILE-WITH-PASSWORD"));
        }
        text.line(format!("  ottla acl grant {other} read describe --topic orders"));

        text.blank_line();
        text.line(format!("Move {directory}/ca-key.pem to a safe place: it can issue certificates that all nodes and clients trust."));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_a_number_or_a_duration_of_whole_days() {
        for (text, days) in [("90", 90), ("90d", 90), ("12w", 84), ("48h", 2), ("3650d", 3650)] {
            assert_eq!(parse_days(text), Ok(days), "{text}");
        }
        for text in ["", "0", "0d", "-1", "3651", "522w", "36h", "3m", "1y", "4294967297d"] {
            assert!(parse_days(text).is_err(), "{text}");
        }
    }

    #[test]
    fn log_dirs_are_never_under_etc_by_default() {
        for (directory, data_dir, expected) in [
            ("/etc/ottla/secure", None, Some("/var/lib/ottla/node-2")),
            ("/usr/../etc/ottla/secure", None, Some("/var/lib/ottla/node-2")),
            ("/etcetera", None, Some("/etcetera/node-2/data")),
            ("/etc/ottla/secure", Some("/mnt/disk"), Some("/mnt/disk/node-2")),
            ("/srv/a,b", None, None),
        ] {
            let found = log_dir(Path::new(directory), data_dir.map(Path::new), 2).ok();
            assert_eq!(found.as_deref(), expected, "{directory}");
        }
    }
}
