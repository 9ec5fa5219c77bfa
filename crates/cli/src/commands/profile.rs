//! `ottla profile`: named sets of client configs.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ottla_admin::suggest::with_suggestion;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::{pluralize, read_properties};
use serde::Serialize;

use crate::args::{ConnectionArgs, Origin};
use crate::client_config::profiles::{Profiles, file_failure};
use crate::client_config::{
    Properties, keys, librdkafka, missing_brokers, override_with, parse_file, select_supported,
};
use crate::output::{TableRow, format_or_dash};
use crate::terminal::Terminal;

/// Commands of `ottla profile`.
#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// List the profiles
    List,
    /// Show a profile's configs, without secrets
    Show {
        /// Profile name; defaults to the current profile
        name: Option<String>,
    },
    /// Create a profile, or change its configs
    Set(SetArgs),
    /// Select the current profile, which applies to commands that name no brokers, profile or client config file
    Use {
        /// Profile name
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Select no profile
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a profile
    Delete {
        /// Profile name
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// List the client config keys that profiles, -X and client config files can set
    Keys,
}

/// Arguments of `ottla profile set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Profile name
    name: String,
    /// Client configs, such as linger.ms=50; -b sets bootstrap.servers
    #[arg(value_name = "KEY=VALUE")]
    configs: Vec<String>,
    /// First import the configs of this Java or librdkafka client config file
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Delete a config (repeatable)
    #[arg(short, long, value_name = "KEY")]
    delete: Vec<String>,
}

pub(crate) fn run(
    command: ProfileCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    match command {
        ProfileCommand::List => list(&Profiles::locate()?, terminal)?,
        ProfileCommand::Show { name } => show(&Profiles::locate()?, name, terminal)?,
        ProfileCommand::Set(mut args) => {
            if connection.origins.brokers == Origin::CommandLine {
                args.configs.push(format!("bootstrap.servers={}", connection.brokers));
            }
            set(&Profiles::locate()?, &args, terminal)?;
        }
        ProfileCommand::Use { name, .. } => {
            select(&Profiles::locate()?, name.as_deref(), terminal)?
        }
        ProfileCommand::Delete { name, yes } => {
            let profiles = Profiles::locate()?;
            profiles.existing_path(&name)?;
            terminal.confirm(yes, &format!("Delete profile {name}?"))?;

            profiles.delete(&name)?;
            terminal.info(format!("profile {name} deleted"));
        }
        ProfileCommand::Keys => {
            let row = |key| KeyRow {
                key,
                alias_of: Some(librdkafka::java_name(key)).filter(|name| *name != key),
            };
            let mut rows: Vec<_> = keys::all().map(row).collect();
            rows.sort_by_key(|row| row.key);
            terminal.print(&rows)?;
        }
    }

    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct KeyRow {
    key: &'static str,
    alias_of: Option<&'static str>,
}

impl TableRow for KeyRow {
    const HEADER: &'static [&'static str] = &["key", "alias of"];

    fn cells(&self) -> Vec<String> {
        vec![self.key.to_owned(), format_or_dash(self.alias_of)]
    }
}

#[derive(Serialize)]
struct ProfileRow {
    name: String,
    current: bool,
    brokers: Option<String>,
}

impl TableRow for ProfileRow {
    const HEADER: &'static [&'static str] = &["name", "current", "brokers"];

    fn cells(&self) -> Vec<String> {
        let current = format_or_dash(self.current.then_some("yes"));
        vec![self.name.clone(), current, format_or_dash(self.brokers.as_ref())]
    }
}

fn list(profiles: &Profiles, terminal: Terminal) -> Result<(), Failure> {
    let current = profiles.current()?;
    let row = |name: String| {
        let configs = profiles.read(&name).inspect_err(|failure| terminal.warn(&failure.message));
        let brokers = configs.ok().and_then(|mut configs| configs.remove("bootstrap.servers"));
        ProfileRow { current: current.as_ref() == Some(&name), name, brokers }
    };
    terminal.print_rows(profiles.names()?.into_iter().map(row).collect(), "No profiles.")
}

#[derive(Serialize)]
struct ConfigRow {
    key: String,
    /// `None` for a secret.
    value: Option<String>,
}

impl TableRow for ConfigRow {
    const HEADER: &'static [&'static str] = &["key", "value"];

    fn cells(&self) -> Vec<String> {
        let value = self.value.as_deref().unwrap_or(ottla_config::HIDDEN);
        vec![self.key.clone(), value.replace('\n', "\\n")]
    }
}

fn show(profiles: &Profiles, name: Option<String>, terminal: Terminal) -> Result<(), Failure> {
    let name = name.map_or_else(|| profiles.current(), |name| Ok(Some(name)))?;
    let name = name.ok_or_else(|| {
        Failure::new(Exit::NotFound, "there is no current profile")
            .with_hint("Name a profile, or select one with `ottla profile use`.")
    })?;
    let row = |(key, value): (String, String)| ConfigRow {
        value: keys::displayed_value(&key, value),
        key,
    };
    terminal.print_rows(profiles.read(&name)?.into_iter().map(row).collect(), "No configs.")
}

fn set(profiles: &Profiles, args: &SetArgs, terminal: Terminal) -> Result<(), Failure> {
    if args.configs.is_empty() && args.from.is_none() && args.delete.is_empty() {
        return Err(Failure::usage("there is nothing to set")
            .with_hint("Give KEY=VALUE, -b HOST:PORT, --from FILE or --delete KEY."));
    }

    let name = &args.name;
    let path = profiles.path(name)?;
    let _lock = profiles.lock()?;
    let exists = path.exists();
    let mut configs = if exists { profiles.read(name)? } else { Properties::new() };

    for key in &args.delete {
        let removed = configs.remove(key).or_else(|| configs.remove(librdkafka::java_name(key)));
        if removed.is_none() {
            let failure =
                Failure::new(Exit::NotFound, format!("profile {name} does not set {key}"));
            return Err(with_suggestion(key, configs.keys().map(String::as_str), failure));
        }
    }

    let overrides = keys::parse_arguments(&args.configs)?;
    if let Some(file) = &args.from {
        let has_brokers =
            [&configs, &overrides].iter().any(|it| it.contains_key("bootstrap.servers"));
        override_with(&mut configs, import(file, has_brokers, terminal)?);
    }
    override_with(&mut configs, overrides);

    make_paths_absolute(&mut configs)?;
    profiles.write(name, &configs)?;
    let verb = if exists { "changed" } else { "created" };
    let count = pluralize(configs.len(), "config");
    terminal.info(format!("profile {name} {verb}: {count} in {}", path.display()));
    Ok(())
}

fn import(file: &Path, has_brokers: bool, terminal: Terminal) -> Result<Properties, Failure> {
    let text = read_properties(file).map_err(|error| file_failure(file, &error))?;
    let entries = parse_file(&text).map_err(|error| file_failure(file, &error))?;
    let (configs, ignored) = select_supported(entries, false);
    for reason in &ignored {
        terminal.warn(format!("{}, {reason}; ignoring it", file.display()));
    }

    // The profile would select localhost, and no longer show that something was ignored.
    let is_doubtful = configs.is_empty() || !ignored.is_empty();
    if is_doubtful && !has_brokers && !configs.contains_key("bootstrap.servers") {
        return Err(missing_brokers(&file.display().to_string()));
    }
    Ok(configs)
}

/// A profile is used from any working directory.
fn make_paths_absolute(configs: &mut Properties) -> Result<(), Failure> {
    let is_path = |key: &str| [".location", ".file", ".keytab"].iter().any(|it| key.ends_with(it));
    for (_, value) in configs.iter_mut().filter(|(key, _)| is_path(key)) {
        if !["", "probe"].contains(&value.trim()) && !value.contains("${") {
            *value = std::path::absolute(value.trim())?.display().to_string();
        }
    }
    Ok(())
}

fn select(profiles: &Profiles, name: Option<&str>, terminal: Terminal) -> Result<(), Failure> {
    name.map(|name| profiles.existing_path(name)).transpose()?;
    profiles.set_current(name)?;
    let Some(name) = name else {
        terminal.info("there is no current profile now");
        return Ok(());
    };
    terminal.info(format!("the current profile is {name}"));
    for variable in ["OTTLA_BROKERS", "OTTLA_CLIENT_CONFIG", "OTTLA_PROFILE"] {
        if std::env::var_os(variable).is_some() {
            terminal.warn(format!("{variable} is set, so the current profile does not apply"));
        }
    }
    Ok(())
}
