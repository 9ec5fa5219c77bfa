//! No security setting is ignored silently.

use ottla_config::{
    Check, Input, Key, Kind, Loaded, NoLookup, Rejected, RevocationConfig, load, table,
};

const NODE: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=C\n\
    controller.quorum.voters=1@localhost:2\nlisteners=A://localhost:1,C://localhost:2\ninter.broker.listener.name=A\n\
    listener.security.protocol.map=A:SASL_SSL,C:PLAINTEXT\nsasl.enabled.mechanisms=OAUTHBEARER\n\
    sasl.oauthbearer.jwks.endpoint.url=https://localhost/keys\ndelegation.token.secret.key=secret\n";

fn loaded(more: &str) -> Result<Loaded, Rejected> {
    load(
        &Input { file: Some(("f".to_owned(), format!("{NODE}{more}"))), ..Input::default() },
        &NoLookup,
    )
}

/// A valid value other than the default.
fn other_value(key: &Key) -> String {
    let candidates = match (key.check, key.kind) {
        (Check::OneOf(words) | Check::OneOfAnyCase(words), _) => words,
        (_, Kind::Boolean) => &["true", "false"][..],
        (_, Kind::Int | Kind::Short | Kind::Long) => &["120", "121"],
        (_, Kind::Double) => &["0.7"],
        // Any other value turns the check on, as the default does.
        _ if key.name == "ssl.endpoint.identification.algorithm" => &[""],
        _ => &["other"],
    };
    let found = candidates.iter().find(|text| Some(**text) != key.default_text());
    found.map(|text| (*text).to_owned()).unwrap_or_default()
}

#[test]
fn every_security_key_changes_the_config_or_is_rejected_or_reported() {
    let effect = |it: &Loaded| {
        (it.config.security.clone(), RevocationConfig::of_listener(&it.settings.texts(), "A"))
    };
    let before = effect(&loaded("").unwrap());
    let is_of_security =
        |key: &&Key| key.is_of_secure_listeners() || key.name.starts_with("delegation.");
    let keys = Vec::from_iter(table::broker_keys().filter(is_of_security));
    assert!(70 < keys.len());
    let mut ignored = Vec::new();
    for key in keys {
        let prefixes: &[_] = match key.is_of_secure_listeners() {
            true => &[
                "",
                "listener.name.a.",
                "listener.name.A.",
                "listener.name.c.",
                "listener.name.none.",
            ],
            false => &[""],
        };
        for name in prefixes.iter().map(|prefix| format!("{prefix}{}", key.name)) {
            let value = other_value(key);
            let is_reported = |it: &Loaded| {
                it.notices
                    .iter()
                    .any(|it| it.to_string().contains(&format!("{name} has no effect")))
            };
            if loaded(&format!("{name}={value}"))
                .is_ok_and(|it| effect(&it) == before && !is_reported(&it))
            {
                ignored.push(name);
            }
        }
    }
    assert_eq!(ignored, [""; 0]);
}
