//! `ottla mirror check`, `create` and `alter`.

use clap::Args;
use ottla_admin::mirror::{
    CheckFinding, CheckLevel, CheckReport, Settings, alter_mirror, check_source, create_mirror,
    join_patterns, read_definition,
};
use ottla_admin::{Exit, Failure};

use super::Session;
use super::source::CredentialArgs;
use crate::output::{Render, Text};
use crate::table::Table;
use crate::units::{Time, parse_bytes, parse_config};

/// What a mirror copies, and how.
#[derive(Debug, Args)]
pub(super) struct CopyArgs {
    /// Leave out the topics that match this regular expression (repeatable)
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Copy the offsets of only the groups that match this regular expression (repeatable)
    #[arg(short, long = "group", value_name = "PATTERN")]
    groups: Vec<String>,
    /// Also copy the ACLs of the topics, their groups and their transactional ids
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    acls: Option<bool>,
    /// Copy the ACLs of one principal for another, as in User:old=User:new (repeatable)
    #[arg(long = "principal", value_name = "OLD=NEW", value_parser = parse_principals)]
    principals: Vec<String>,
    /// The most that each broker fetches per second, such as 50MB, or `none`
    #[arg(long, value_name = "BYTES")]
    throttle: Option<String>,
    /// The connections from each broker to each of the source's brokers [default: 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=32))]
    connections: Option<u32>,
    /// The replication factor of new topics; by default, this cluster's
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// A config of new topics, which wins over the source's (repeatable)
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = parse_config)]
    configs: Vec<(String, String)>,
    /// Apply the topics' retention configs, instead of deleting what the source deletes
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    own_retention: Option<bool>,
    /// Continue a compacted partition that may have missed tombstones or transaction markers
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_stale: Option<bool>,
}

/// Arguments of `ottla mirror check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The source's bootstrap addresses
    #[arg(long, value_name = "HOST:PORT")]
    source: String,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// The topics that match this regular expression (repeatable)
    #[arg(short, long = "topic", value_name = "PATTERN", default_value = ".*")]
    topics: Vec<String>,
    #[command(flatten)]
    copy: CopyArgs,
}

/// Arguments of `ottla mirror create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// A name for the mirror
    name: String,
    /// The source's bootstrap addresses
    #[arg(long, value_name = "HOST:PORT")]
    source: String,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// The topics that match this regular expression, such as orders or '.*' (repeatable)
    #[arg(short, long = "topic", value_name = "PATTERN", required = true)]
    topics: Vec<String>,
    /// Leave out older records: `end`, or @TIME, such as @2024-01-31 or @-7d
    #[arg(long, value_name = "WHERE")]
    start: Option<String>,
    #[command(flatten)]
    copy: CopyArgs,
}

/// Arguments of `ottla mirror alter`.
#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    /// The mirror's name
    name: String,
    /// New bootstrap addresses of the same source
    #[arg(long, value_name = "HOST:PORT")]
    source: Option<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// New patterns for the topics to add (repeatable); topics that are already mirrored stay
    #[arg(short, long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
    #[command(flatten)]
    copy: CopyArgs,
}

/// A distinguished name has equals signs too, so the separator is the one before the new principal's type.
fn parse_principals(text: &str) -> Result<String, String> {
    let starts_principal = |at: &usize| {
        let kind = text.get(at + 1..).and_then(|rest| rest.split_once(':')).map(|(kind, _)| kind);
        kind.is_some_and(|kind| !kind.is_empty() && kind.chars().all(|c| c.is_ascii_alphabetic()))
    };

    let at = text.match_indices('=').map(|(at, _)| at).find(starts_principal);
    match at.map(|at| text.split_at(at)).and_then(|(old, new)| Some((old, new.strip_prefix('=')?)))
    {
        Some((old, new)) if old.contains(':') && !text.contains(['\t', '\n', '\r']) => {
            Ok(format!("{old}\t{new}"))
        }
        _ => Err("expected two principals, such as User:old=User:new".to_owned()),
    }
}

impl CopyArgs {
    /// The settings that were given.
    pub(super) fn settings(&self, topics: &[String]) -> Result<Settings, Failure> {
        let mut settings = Settings::new();
        let mut set = |key: &str, value: Option<String>| {
            settings.extend(value.map(|it| (key.to_owned(), Some(it))))
        };

        for (key, patterns) in
            [("topics", topics), ("exclude", &self.exclude), ("groups", &self.groups)]
        {
            set(key, (!patterns.is_empty()).then(|| join_patterns(patterns)));
        }
        for (key, flag) in [
            ("acls", self.acls),
            ("own.retention", self.own_retention),
            ("allow.stale", self.allow_stale),
        ] {
            set(key, flag.map(|it| it.to_string()));
        }
        for (key, value) in &self.configs {
            set(&format!("topic.{key}"), Some(value.clone()));
        }
        set("principals", (!self.principals.is_empty()).then(|| self.principals.join("\n")));
        set("connections", self.connections.map(|it| it.to_string()));
        set("replication.factor", self.replication_factor.map(|it| it.to_string()));

        if let Some(text) = &self.throttle {
            let invalid = |reason| Failure::usage(format!("invalid --throttle {text:?}: {reason}"));
            let rate =
                (text != "none").then(|| parse_bytes::<u64>(text)).transpose().map_err(invalid)?;
            settings.insert("bytes.per.second".to_owned(), rate.map(|it| it.to_string()));
        }
        Ok(settings)
    }
}

impl Render for CheckReport {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["check", "result", "detail"]);
        for finding in &self.findings {
            let level = match finding.level {
                CheckLevel::Ok => "ok",
                CheckLevel::Warning => "warning",
                CheckLevel::Failed => "FAILED",
            };
            table.row([finding.check.to_owned(), level.to_owned(), finding.detail.clone()]);
        }
        text.table(&table);
    }
}

pub(super) async fn check(session: Session<'_>, args: &CheckArgs) -> Result<Exit, Failure> {
    let mut settings = args.copy.settings(&args.topics)?;
    args.credentials.add_to(&mut settings, &args.source, true)?;
    let source = session.connect(&args.source, args.credentials.source_config.as_deref(), None)?;

    let mut report = check_source(session.admin, &source, "check", &settings).await?;
    if args.credentials.source_config.is_some() {
        let detail = "not checked: whether they can read the credentials and reach the source; `create` shows that";
        report.findings.push(CheckFinding {
            check: "brokers",
            level: CheckLevel::Warning,
            detail: detail.to_owned(),
        });
    }
    session.terminal.print(&report)?;
    Ok(if report.details(CheckLevel::Failed).next().is_some() { Exit::Unhealthy } else { Exit::Ok })
}

pub(super) async fn create(session: Session<'_>, args: &CreateArgs) -> Result<Exit, Failure> {
    let Session { admin, terminal, .. } = session;
    let mut settings = args.copy.settings(&args.topics)?;
    args.credentials.add_to(&mut settings, &args.source, false)?;
    if let Some(start) = &args.start {
        settings.insert(
            "start.timestamp".to_owned(),
            Some(parse_start(start)?.timestamp(terminal).0.to_string()),
        );
    }

    let source = session.connect(&args.source, args.credentials.source_config.as_deref(), None)?;
    let checked = check_source(admin, &source, &args.name, &settings).await?;
    let failures = Vec::from_iter(checked.details(CheckLevel::Failed));
    if !failures.is_empty() {
        return Err(Failure::new(
            Exit::Conflict,
            format!("cannot create mirror {}: {}", args.name, failures.join("; ")),
        ));
    }
    checked.details(CheckLevel::Warning).for_each(|warning| terminal.warn(warning));

    settings.insert("cluster.id".to_owned(), checked.cluster_id);
    let report = create_mirror(admin, &args.name, settings).await?;
    let skipped = report.sync.iter().flat_map(|it| &it.skipped_topics);
    skipped.clone().for_each(|(topic, reason)| {
        terminal.warn(format!("topic {topic} is not mirrored: {reason}"))
    });

    let name = &args.name;
    terminal.info(format!(
        "created mirror {name}; `ottla mirror status {name} --wait` waits until it has caught up"
    ));
    Ok(if skipped.count() > 0 { Exit::PartialFailure } else { Exit::Ok })
}

fn parse_start(text: &str) -> Result<Time, Failure> {
    let invalid = |reason: &str| Failure::usage(format!("invalid --start {text:?}: {reason}"));
    if text == "end" {
        return Ok(Time::from_millis(chrono::Utc::now().timestamp_millis()));
    }

    let time =
        Time::parse(text.strip_prefix('@').ok_or_else(|| invalid("expected `end` or @TIME"))?)
            .map_err(|it| invalid(&it))?;
    if time.is_in_future() { Err(invalid("the time is in the future")) } else { Ok(time) }
}

pub(super) async fn alter(session: Session<'_>, args: &AlterArgs) -> Result<Exit, Failure> {
    let current = read_definition(session.admin, &args.name).await?;
    let mut settings = args.copy.settings(&args.topics)?;

    let has_client_configs = !current.config.client.is_empty() || !current.hidden_keys.is_empty();
    if args.source.is_some() && args.credentials.source_config.is_none() && has_client_configs {
        let failure = Failure::usage("a new address needs the credentials again");
        return Err(failure.with_hint("Pass --source-config FILE too."));
    }
    if args.source.is_some() || args.credentials.source_config.is_some() {
        let address = args.source.as_ref().or_else(|| current.config.texts().get("source"));
        args.credentials.add_to(&mut settings, address.map_or("", String::as_str), false)?;
    }
    if settings.is_empty() {
        return Err(Failure::usage("nothing to change")
            .with_hint("`ottla mirror alter --help` lists the options."));
    }

    // New patterns also reopen a mirror whose topics have all been promoted.
    if !args.topics.is_empty() {
        settings.insert("closed".to_owned(), None);
    }
    alter_mirror(session.admin, &args.name, settings).await?;

    session.terminal.info(format!("changed mirror {}", args.name));
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principals_may_be_distinguished_names() {
        assert_eq!(
            parse_principals("User:CN=a,O=b=User:CN=c").as_deref(),
            Ok("User:CN=a,O=b\tUser:CN=c")
        );
        assert!(parse_principals("old=new").is_err());
        assert!(parse_principals("old=User:new").is_err());
    }
}
