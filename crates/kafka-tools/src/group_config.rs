//! The options of a consumer group member, from the consumer configs and with the checks of Kafka's consumer.

use ottla_client::{ClientOptions, GroupOptions, GroupProtocol, Settings};

use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult};

pub(crate) const ASSIGNOR: &str = "partition.assignment.strategy";
const REMOTE_ASSIGNOR: &str = "group.remote.assignor";
const INSTANCE_ID: &str = "group.instance.id";
const CLASSIC_ONLY: [&str; 3] = [ASSIGNOR, "heartbeat.interval.ms", "session.timeout.ms"];
const BOTH_PROTOCOLS: [&str; 4] =
    ["group.protocol", "max.poll.interval.ms", "enable.auto.commit", "auto.commit.interval.ms"];

/// Reads the configs for group membership, and no others.
pub(crate) fn group_options(properties: &Properties) -> ToolResult<GroupOptions> {
    let properties = &properties.resolve_references()?;
    let configs = properties
        .entries()
        .filter(|(key, _)| CLASSIC_ONLY.contains(key) || BOTH_PROTOCOLS.contains(key));
    let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let settings = Settings::new(ClientOptions::new(Vec::new()), &configs);
    let mut options = settings.map_err(EarlyExit::config_exception)?.group;

    let (protocol, unsupported) = match options.protocol {
        GroupProtocol::Consumer => ("CONSUMER", &CLASSIC_ONLY[..]),
        _ => ("CLASSIC", &[REMOTE_ASSIGNOR][..]),
    };
    let present =
        Vec::from_iter(unsupported.iter().copied().filter(|key| properties.get(key).is_some()));
    if !present.is_empty() {
        let keys = present.join(", ");
        return Err(EarlyExit::config_exception(format!(
            "{keys} cannot be set when group.protocol={protocol}"
        )));
    }

    set_member_options(properties, &mut options)?;
    Ok(options)
}

/// Sets the instance id and the server-side assignor.
pub(crate) fn set_member_options(
    properties: &Properties,
    options: &mut GroupOptions,
) -> ToolResult<()> {
    let properties = properties.resolve_references()?;
    let text = |key| properties.get(key).map(|value| value.trim().to_owned());
    options.instance_id = text(INSTANCE_ID);
    options.remote_assignor = text(REMOTE_ASSIGNOR);
    if options.instance_id.as_deref() == Some("") {
        return Err(EarlyExit::config_exception(format!(
            "Invalid value  for configuration {INSTANCE_ID}: String must be non-empty"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configs_of_the_other_protocol_are_rejected() {
        for (configs, expected) in [
            ("acks=9 group.instance.id=a session.timeout.ms=7000", r#"Eager Some("a") None 7s"#),
            (
                "group.protocol=CONSUMER group.remote.assignor=range",
                r#"Consumer None Some("range") 45s"#,
            ),
            (
                "group.protocol=consumer session.timeout.ms=1",
                "session.timeout.ms cannot be set when group.protocol=CONSUMER",
            ),
            (
                "group.remote.assignor=range",
                "group.remote.assignor cannot be set when group.protocol=CLASSIC",
            ),
            (
                "group.instance.id=",
                "Invalid value  for configuration group.instance.id: String must be non-empty",
            ),
        ] {
            let mut properties = Properties::default();
            properties.extend(&Vec::from_iter(configs.split(' ')));
            let found = group_options(&properties).map_or_else(EarlyExit::into_message, |it| {
                format!(
                    "{:?} {:?} {:?} {:?}",
                    it.protocol, it.instance_id, it.remote_assignor, it.session_timeout
                )
            });
            assert_eq!(found, expected);
        }
    }
}
