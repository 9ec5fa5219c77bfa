//! Joining a consumer group, and the client configs that apply only to some members.

use ottla_admin::Failure;
use ottla_client::{Admin, GroupConsumer, GroupProtocol, Settings};

use super::subscription::Subscription;
use crate::client_config::Properties;
use crate::terminal::Terminal;

const REMOTE_ASSIGNOR: &str = "group.remote.assignor";

/// Reports the configs that would have no effect. `protocol` is `None` if the command joins no consumer group.
pub(super) fn check_configs(
    configs: &Properties,
    protocol: Option<GroupProtocol>,
    terminal: Terminal,
) -> Result<(), Failure> {
    let (keys, reason): (&[&str], _) = match protocol {
        None => (&["group.instance.id", REMOTE_ASSIGNOR], "without --group"),
        Some(GroupProtocol::Consumer) => (
            &["partition.assignment.strategy", "session.timeout.ms", "heartbeat.interval.ms"],
            "with group.protocol=consumer",
        ),
        Some(_) if configs.contains_key(REMOTE_ASSIGNOR) => {
            return Err(Failure::usage(format!(
                "{REMOTE_ASSIGNOR} requires the consumer protocol"
            ))
            .with_hint("Add -X group.protocol=consumer."));
        }
        Some(_) => return Ok(()),
    };
    for key in keys.iter().filter(|key| configs.contains_key(**key)) {
        terminal.warn(format!("{key} has no effect {reason}"));
    }
    Ok(())
}

pub(super) fn join(
    admin: &Admin,
    group: &str,
    subscription: &Subscription,
    settings: Settings,
    terminal: Terminal,
) -> GroupConsumer {
    let Settings { consumer, group: mut options, .. } = settings;
    if options.commit_interval.is_none() {
        terminal.warn("no offsets are committed, because enable.auto.commit is false");
    }
    if consumer.reset.is_none() {
        terminal.warn("despite auto.offset.reset=none, a partition without a committed offset starts at its end");
    }
    options.pattern = subscription.pattern.as_ref().map(|pattern| pattern.text.clone());
    let topics = if options.pattern.is_some() { Vec::new() } else { subscription.names() };
    let mut member = GroupConsumer::new(admin.client().clone(), group, topics, consumer, options);
    ottla_cli_support::warn_if_fenced(&mut member, move |text| terminal.warn(text));
    member
}
