//! Rules for adding and removing listeners through dynamic configs (KIP-226).

use crate::address::{SecurityProtocol, parse_listener_endpoint};
use crate::broker::{BrokerConfig, Listeners};
use crate::error::ConfigError;
use crate::settings::RawConfigs;
use crate::value::split_list;

/// The dynamic configs that define listeners.
pub(crate) const LISTENER_KEYS: [&str; 2] = ["listeners", "listener.security.protocol.map"];

/// Whether a config defines listeners. Only the broker itself can validate such a config, because validity depends on
/// its static settings.
pub fn is_listener_config(name: &str) -> bool {
    LISTENER_KEYS.contains(&name)
}

/// The per-broker configs to apply when the dynamic listeners are invalid: `dynamic` without its listener configs.
/// Static listeners that `dynamic` removed or changed stay closed, unless they are advertised or controller listeners.
pub(crate) fn fallback_configs(static_config: &RawConfigs, dynamic: &RawConfigs) -> RawConfigs {
    let mut fallback = dynamic.clone();
    fallback.retain(|name, _| !is_listener_config(name));
    let has_listener_configs = fallback.len() < dynamic.len();
    if !has_listener_configs {
        return fallback;
    }

    let (Some(static_value), Ok(config)) =
        (static_config.get("listeners"), BrokerConfig::read(static_config))
    else {
        return fallback;
    };

    let static_listeners = config.listeners;
    let dynamic_entries = split_list(dynamic.get("listeners").unwrap_or(static_value));
    let dynamic_protocols =
        dynamic.get("listener.security.protocol.map").map(|map| split_list(map));

    let mut retained = Vec::new();
    let mut has_removed = false;
    for entry in split_list(static_value) {
        let name = parse_listener_endpoint(&entry)
            .map(|(name, ..)| name.to_uppercase())
            .unwrap_or_default();
        let keeps_endpoint = dynamic_entries.iter().any(|other| other.eq_ignore_ascii_case(&entry));
        let keeps_protocol = dynamic_protocols
            .as_ref()
            .is_none_or(|map| has_static_protocol(map, &name, &static_listeners));
        let is_required = static_listeners.is_controller(&name)
            || static_listeners.advertised.iter().any(|listener| listener.name == name);

        if (keeps_endpoint && keeps_protocol) || is_required {
            retained.push(entry);
        } else {
            has_removed = true;
        }
    }

    if has_removed {
        fallback.insert("listeners".to_owned(), retained.join(","));
    }
    fallback
}

/// Whether `protocol_map`, a list of `NAME:PROTOCOL`, gives the listener `name` the same protocol as the static config.
fn has_static_protocol(protocol_map: &[String], name: &str, static_listeners: &Listeners) -> bool {
    let static_protocol = static_listeners.protocols.get(name);
    protocol_map.iter().filter_map(|pair| pair.rsplit_once(':')).any(|(listener, protocol)| {
        listener.trim().eq_ignore_ascii_case(name)
            && SecurityProtocol::parse(protocol.trim()).as_ref() == static_protocol
    })
}

/// Checks that the listeners other nodes and clients rely on still match the static settings.
pub(crate) fn check_against_static(
    static_config: &BrokerConfig,
    new: &BrokerConfig,
) -> Result<(), ConfigError> {
    let old = &static_config.listeners;
    let new = &new.listeners;
    let fail = |text: String| Err(ConfigError::rule_violation(text));

    if !old.controller().eq(new.controller()) {
        return fail("Controller listeners cannot be updated dynamically".to_owned());
    }

    let outgoing = old.controller_names.iter().chain([&old.inter_broker]);
    if let Some(name) =
        outgoing.into_iter().find(|it| old.protocols.get(*it) != new.protocols.get(*it))
    {
        return fail(format!("Security protocol cannot be updated for existing listener {name}"));
    }

    let still_exists = |name: &str| new.all.iter().any(|it| it.name == name);
    if let Some(advertised) = old.advertised.iter().find(|it| !still_exists(&it.name)) {
        return fail(format!(
            "Listener {} is advertised and cannot be removed dynamically: remove it from the broker's \
             configuration file and restart",
            advertised.name
        ));
    }

    check_unchanged(old, new, |name| old.advertised.iter().any(|it| it.name == name))
}

/// Checks that each listener for which `is_selected` is true keeps its protocol and address, unless it is removed.
pub(crate) fn check_unchanged(
    old: &Listeners,
    new: &Listeners,
    is_selected: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    for before in old.all.iter().filter(|it| is_selected(&it.name)) {
        let attribute = match new.all.iter().find(|it| it.name == before.name) {
            Some(after) if after.protocol != before.protocol => "Security protocol",
            Some(after) if after != before => "Address",
            _ => continue,
        };
        return Err(ConfigError::rule_violation(format!(
            "{attribute} cannot be updated for existing listener {}: add a listener with a different name",
            before.name
        )));
    }
    Ok(())
}
