//! `ottla quota`: client quotas and their usage.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use ottla_admin::config_units::describe_units;
use ottla_admin::suggest::with_suggestion;
use ottla_admin::{Exit, Failure};
use ottla_client::{ClientError, QuotaType};
use ottla_types::ErrorCode;
use serde::{Deserialize, Serialize};

use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::http::HttpArgs;
use crate::output::TableRow;
use crate::terminal::Terminal;
use crate::units::parse_config;

const QUOTA_KEYS: [&str; 5] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
];

/// Commands of `ottla quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List all quotas
    List,
    /// Set or delete quotas for a user, a client ID, a user and client ID, or an IP address
    Alter(AlterArgs),
    /// Show quota usage and throttle time of the clients on a node
    Top {
        #[command(flatten)]
        http: HttpArgs,
    },
}

/// Arguments of `ottla quota alter`.
#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    /// User name
    #[arg(long, value_name = "NAME", conflicts_with = "user_defaults")]
    user: Option<String>,
    /// Alter the default quota, which applies to users without their own quota
    #[arg(long)]
    user_defaults: bool,
    /// Client ID
    #[arg(long, value_name = "NAME", conflicts_with = "client_defaults")]
    client: Option<String>,
    /// Alter the default quota, which applies to client IDs without their own quota
    #[arg(long)]
    client_defaults: bool,
    /// IP address
    #[arg(long, value_name = "ADDRESS", conflicts_with = "ip_defaults")]
    ip: Option<String>,
    /// Alter the default quota, which applies to IP addresses without their own quota
    #[arg(long)]
    ip_defaults: bool,
    /// Set a quota: producer_byte_rate, consumer_byte_rate, request_percentage, controller_mutation_rate or, for IP
    /// addresses, connection_creation_rate (repeatable); byte rates accept sizes such as 10MB
    #[arg(short, long, value_name = "KEY=NUMBER", value_parser = parse_quota)]
    set: Vec<(String, f64)>,
    /// Delete a quota (repeatable)
    #[arg(short, long, value_name = "KEY")]
    delete: Vec<String>,
}

impl AlterArgs {
    /// The quota entity as (type, name) pairs; a name of `None` selects the default for that type.
    fn entity(&self) -> Vec<(QuotaType, Option<&str>)> {
        let all = [
            (QuotaType::User, &self.user, self.user_defaults),
            (QuotaType::ClientId, &self.client, self.client_defaults),
            (QuotaType::Ip, &self.ip, self.ip_defaults),
        ];
        let selected = all.into_iter().filter(|(_, name, default)| name.is_some() || *default);
        selected.map(|(kind, name, _)| (kind, name.as_deref())).collect()
    }
}

fn parse_quota(text: &str) -> Result<(String, f64), String> {
    let (key, value) = parse_config(text)?;
    let value = value.trim().parse().map_err(|_| {
        let units = describe_units(&key).map(|units| format!("; {units}")).unwrap_or_default();
        format!("`{value}` is not a number{units}")
    })?;
    Ok((key, value))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct QuotaRow {
    /// A human-readable description of the entity.
    entity: String,
    quota: String,
    limit: f64,
    /// The entity's names by type; null is the default entity.
    components: BTreeMap<String, Option<String>>,
}

impl TableRow for QuotaRow {
    const HEADER: &'static [&'static str] = &["entity", "quota", "limit"];

    fn cells(&self) -> Vec<String> {
        let Self { entity, quota, limit, .. } = self;
        vec![entity.clone(), quota.clone(), limit.to_string()]
    }
}

/// Quota usage, as reported by the node.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct QuotaUsage {
    quota: String,
    user: String,
    client_id: String,
    limit: f64,
    rate: f64,
    throttled_ms: f64,
}

impl TableRow for QuotaUsage {
    const HEADER: &'static [&'static str] =
        &["user", "client", "quota", "used", "rate", "limit", "throttled (ms)"];

    fn cells(&self) -> Vec<String> {
        let or_any = |name: &String| if name.is_empty() { "any" } else { name }.to_owned();
        vec![
            or_any(&self.user),
            or_any(&self.client_id),
            self.quota.clone(),
            format!("{:.0} %", self.rate / self.limit * 100.0),
            format!("{:.1}", self.rate),
            self.limit.to_string(),
            format!("{:.0}", self.throttled_ms),
        ]
    }
}

pub(crate) async fn run(
    command: QuotaCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    match command {
        QuotaCommand::List => list(connection, terminal).await?,
        QuotaCommand::Alter(args) => alter(&args, connection).await?,
        QuotaCommand::Top { http } => show_usage(&http, terminal).await?,
    }

    Ok(Exit::Ok)
}

async fn list(connection: &ConnectionArgs, terminal: Terminal) -> Result<(), Failure> {
    let entries = create_admin(connection)?.describe_client_quotas(&[], false).await?;

    let mut rows = Vec::new();
    for entry in entries {
        let entity = describe_entity(&entry.entity);
        let components = BTreeMap::from_iter(entry.entity);
        for (quota, limit) in entry.values {
            rows.push(QuotaRow {
                entity: entity.clone(),
                quota,
                limit,
                components: components.clone(),
            });
        }
    }

    terminal.print_rows(rows, "No quotas.")
}

async fn alter(args: &AlterArgs, connection: &ConnectionArgs) -> Result<(), Failure> {
    let entity = args.entity();
    let removed = args.delete.iter().map(|key| (key.as_str(), None));
    let set = args.set.iter().map(|(key, value)| (key.as_str(), Some(*value)));
    let changes: Vec<_> = removed.chain(set).collect();

    if entity.is_empty() || changes.is_empty() {
        let hint =
            "For example: ottla quota alter --client importer --set producer_byte_rate=1000000";
        let message = "missing arguments: specify --user, --client or --ip, and --set or --delete";
        return Err(Failure::new(Exit::Usage, message).with_hint(hint));
    }

    let altered = create_admin(connection)?.alter_client_quotas(&entity, &changes).await;
    let Err(error) = altered else { return Ok(()) };

    let unknown_key = changes.iter().map(|(key, _)| *key).find(|key| !QUOTA_KEYS.contains(key));
    let Some(key) = unknown_key else { return Err(explain_rejection(error, args)) };

    let hint = format!("Valid quotas: {}.", QUOTA_KEYS.join(", "));
    Err(with_suggestion(key, QUOTA_KEYS.into_iter(), Failure::from(error).with_hint(hint)))
}

async fn show_usage(http: &HttpArgs, terminal: Terminal) -> Result<(), Failure> {
    let response = http.send("/quotas", None).await?;
    let mut usages: Vec<QuotaUsage> = serde_json::from_slice(&response).map_err(|error| {
        Failure::new(Exit::Failed, format!("failed to parse the quota usage: {error}"))
    })?;

    let used_share = |usage: &QuotaUsage| usage.rate / usage.limit;
    usages.sort_by(|one, other| used_share(other).total_cmp(&used_share(one)));
    terminal.print_rows(usages, "No client with a quota is active on this node.")
}

/// Rewrites the controller's errors about IP quotas to say which argument is wrong; Kafka's messages do not.
fn explain_rejection(error: ClientError, args: &AlterArgs) -> Failure {
    const IP_QUOTA: &str = "connection_creation_rate";
    let is_invalid = error.code() == Some(ErrorCode::InvalidRequest);
    let failure = Failure::from(error);
    if !is_invalid {
        return failure;
    }

    let is_ip = args.ip.is_some() || args.ip_defaults;
    let mut keys = args.delete.iter().chain(args.set.iter().map(|(key, _)| key));
    let misplaced_key = keys.find(|key| (*key == IP_QUOTA) != is_ip);
    let message = match (&args.ip, misplaced_key) {
        _ if is_ip && args.entity().len() > 1 => {
            "an IP quota cannot be combined with a user or client ID".to_owned()
        }
        (Some(ip), _) if failure.message.contains("not a valid IP") => {
            format!("`{ip}` is not an IP address; host names and CIDR ranges are not supported")
        }
        (_, Some(key)) if is_ip => {
            format!("{key} applies to users and client IDs; the only IP quota is {IP_QUOTA}")
        }
        (_, Some(key)) => format!("{key} applies only to IP addresses; use --ip or --ip-defaults"),
        _ => return failure,
    };

    Failure { message, ..failure }
}

fn describe_entity(entity: &[(String, Option<String>)]) -> String {
    let part = |(kind, name): &(String, Option<String>)| match name {
        Some(name) => format!("{kind} {name}"),
        None => format!("every other {kind}"),
    };
    entity.iter().map(part).collect::<Vec<_>>().join(", ")
}
