//! Which listeners a dynamic config may add and remove (KIP-226).

use crate::broker::{BrokerConfig, Listeners};
use crate::error::ConfigError;

/// The dynamic configs that define listeners.
pub(crate) const KEYS: [&str; 2] = ["listeners", "listener.security.protocol.map"];

/// Whether a config defines listeners. Only the broker itself can validate it, because it depends on its static settings.
pub fn is_listener_config(name: &str) -> bool {
    KEYS.contains(&name)
}

/// Checks that what other nodes and clients rely on is as in the static settings.
pub(crate) fn check_against_static(
    fixed: &BrokerConfig,
    new: &BrokerConfig,
) -> Result<(), ConfigError> {
    let (old, new) = (&fixed.listeners, &new.listeners);
    let fail = |text: String| Err(ConfigError::rule(text));
    if !old.controller().eq(new.controller()) {
        return fail("Controller listeners cannot be updated dynamically".to_owned());
    }
    let outgoing = old.controller_names.iter().chain([&old.inter_broker]);
    if let Some(name) =
        outgoing.into_iter().find(|it| old.protocols.get(*it) != new.protocols.get(*it))
    {
        return fail(format!("Security protocol cannot be updated for existing listener {name}"));
    }
    let is_kept = |name: &str| new.all.iter().any(|it| it.name == name);
    if let Some(advertised) = old.advertised.iter().find(|it| !is_kept(&it.name)) {
        return fail(format!(
            "Listener {} is advertised, and cannot be removed dynamically: remove it from the broker's file and restart",
            advertised.name
        ));
    }
    check_unchanged(old, new, |name| old.advertised.iter().any(|it| it.name == name))
}

/// Checks that listeners which stay, and are selected, keep their protocol and address.
pub(crate) fn check_unchanged(
    old: &Listeners,
    new: &Listeners,
    is_selected: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    for before in old.all.iter().filter(|it| is_selected(&it.name)) {
        let what = match new.all.iter().find(|it| it.name == before.name) {
            Some(after) if after.protocol != before.protocol => "Security protocol",
            Some(after) if after != before => "Address",
            _ => continue,
        };
        return Err(ConfigError::rule(format!(
            "{what} cannot be updated for existing listener {}: add a listener with another name",
            before.name
        )));
    }
    Ok(())
}
