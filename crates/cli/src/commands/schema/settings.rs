//! `ottla schema config` and `mode`.

use clap::Args;
use ottla_admin::schemas::{
    ConfigReport, ModeReport, Scope, describe_config, describe_mode, set_compatibility, set_mode,
};
use ottla_admin::{Exit, Failure};
use ottla_transcoder::RegistryClient;

use super::parse_subject;
use crate::output::{Render, Text, format_or_dash};
use crate::terminal::Terminal;

const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];
const MODES: [&str; 4] = ["READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT"];

#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    /// Subject, a context as :.NAME:, or :.__GLOBAL: for all contexts; without one, the default context
    #[arg(value_parser = parse_subject)]
    subject: Option<String>,
    /// Set the compatibility level; with BACKWARD, a new schema must read the data of the previous one
    #[arg(long, value_name = "LEVEL", ignore_case = true, value_parser = LEVELS)]
    compatibility: Option<String>,
    /// Delete all its configs, so that it inherits them again
    #[arg(long, conflicts_with = "compatibility")]
    reset: bool,
}

#[derive(Debug, Args)]
pub(super) struct ModeArgs {
    /// Subject, a context as :.NAME:, or :.__GLOBAL: for all contexts; without one, the default context
    #[arg(value_parser = parse_subject)]
    subject: Option<String>,
    /// Set the mode; IMPORT keeps the existing versions, and accepts only schemas that come with an id
    #[arg(long, value_name = "MODE", ignore_case = true, value_parser = MODES)]
    set: Option<String>,
    /// Delete its mode, so that it inherits it again
    #[arg(long, conflicts_with = "set")]
    reset: bool,
}

pub(super) async fn config(
    registry: &RegistryClient,
    args: ConfigArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let scope = Scope::new(args.subject);
    let level = args.compatibility.map(|it| it.to_ascii_uppercase());

    if level.is_some() || args.reset {
        set_compatibility(registry, &scope, level.as_deref()).await?;
    }
    if args.reset {
        terminal.info(format!("configs of {scope} reset"));
        return Ok(Exit::Ok);
    }

    if level.is_some() {
        warn_if_unused(registry, &scope, terminal).await;
    }
    terminal.print(&describe_config(registry, scope).await?)?;
    Ok(Exit::Ok)
}

pub(super) async fn mode(
    registry: &RegistryClient,
    args: ModeArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let scope = Scope::new(args.subject);
    let mode = args.set.map(|it| it.to_ascii_uppercase());

    if mode.is_some() || args.reset {
        set_mode(registry, &scope, mode.as_deref()).await?;
    }
    if args.reset {
        terminal.info(format!("mode of {scope} reset"));
        return Ok(Exit::Ok);
    }

    if mode.is_some() {
        warn_if_unused(registry, &scope, terminal).await;
    }
    terminal.print(&describe_mode(registry, scope).await?)?;
    Ok(Exit::Ok)
}

/// A setting may precede the subject's first version, so a registry accepts it for a misspelled subject too.
async fn warn_if_unused(registry: &RegistryClient, scope: &Scope, terminal: Terminal) {
    if let Err(Failure { exit: Exit::NotFound, hint, .. }) = scope.require_subject(registry).await {
        terminal.warn(format!("{scope} has no versions yet. {}", hint.unwrap_or_default()));
    }
}

impl Render for ConfigReport {
    fn text(&self, text: &mut Text) {
        let level = format_or_dash(self.compatibility.as_ref());
        text.field("compatibility", with_origin(&level, self.inherited));

        for (name, value) in &self.other {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            text.field(&format!("{name} "), with_origin(&value, self.inherited));
        }
    }
}

impl Render for ModeReport {
    fn text(&self, text: &mut Text) {
        text.field("mode", with_origin(&self.mode, self.inherited));
    }
}

fn with_origin(value: &str, is_inherited: bool) -> String {
    if is_inherited { format!("{value} (inherited)") } else { value.to_owned() }
}
