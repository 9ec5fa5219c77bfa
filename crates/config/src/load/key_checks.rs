//! Detects keys that are unknown, misspelled or have no effect, and values with stray quotes or comments.

use super::{Loader, Notice, Problem};
use crate::{
    env,
    error::ConfigError,
    key::{Kind, Status},
    removed_keys,
    revocation::RevocationConfig,
    security_checks::{self, AUTHORIZER_KEYS},
    settings::{Origin, Setting},
    suggest, table,
};

impl Loader {
    /// Reports keys that are unknown or have no effect.
    pub(super) fn check_key_names(&mut self, strict: bool) {
        let settings = self.settings.clone();
        for (name, setting) in settings.iter() {
            if setting.origin == Origin::BuiltIn {
                continue;
            }

            let base = table::listener_base(name).unwrap_or(name);
            match table::broker_keys().find(|key| key.name == base) {
                // Only the mechanism prefix is checked here. Whether these keys take effect depends on the listeners,
                // which `warn_about_suspicious_settings` checks.
                Some(key) if key.is_tls_or_sasl_only() => {
                    if let Some(reason) = security_checks::unknown_mechanism_prefix(name) {
                        let name = name.to_owned();
                        let origin = setting.origin.clone();
                        self.notices.push(Notice::Inert { name, origin, reason });
                    }
                }
                // Apart from the TLS and SASL keys above and the principal builder, critical keys apply to the whole
                // node. With a listener prefix, they are unknown keys.
                Some(_)
                    if base != name
                        && base != PRINCIPAL_BUILDER
                        && critical_key_alternatives(base).is_some() =>
                {
                    self.report_unknown_key(name, setting, strict);
                }
                Some(key) => self.report_ineffective_key(name, &setting.origin, key.status),
                None if is_component_key(name) => {}
                None => self.report_unknown_key(name, setting, strict),
            }
        }
    }

    /// Reports quoted values, which are an error for [`CRITICAL_KEYS`] and otherwise a warning. Quotes are part of the
    /// value, so `log.dirs="/data"` would silently create a directory with quotes in its name.
    pub(super) fn check_quoted_values(&mut self) {
        let settings = self.settings.clone();
        for (name, setting) in settings.iter() {
            let text = setting.text.trim();
            let is_quoted_with =
                |char| text.len() > 1 && text.starts_with(char) && text.ends_with(char);
            let Some(key) = table::broker_key(name) else { continue };
            if !is_quoted_with('"') && !is_quoted_with('\'') {
                continue;
            }

            let reason = "remove the quotes: they would be part of the value";
            if critical_key_alternatives(name).is_some() && !key.is_tls_or_sasl_only() {
                self.add_problem(ConfigError::invalid_value(name, text, reason));
            } else if key.kind == Kind::String && key.parse(text).is_ok() {
                let text = format!("{}: {name}: {reason}", setting.origin);
                self.notices.push(Notice::Doubtful(text));
            }
        }
    }

    /// Reports values that contain ` #`: in a properties file, a comment must be on its own line.
    pub(super) fn check_inline_comments(&mut self) {
        for (name, setting) in self.settings.iter() {
            let is_text = table::broker_key(name)
                .is_some_and(|key| matches!(key.kind, Kind::String | Kind::List));
            if is_text
                && setting.text.contains(" #")
                && matches!(setting.origin, Origin::File { .. })
            {
                self.notices.push(Notice::Doubtful(format!(
                    "{}: {name}: the text after # is part of the value; put comments on their own line",
                    setting.origin
                )));
            }
        }
    }

    fn report_ineffective_key(&mut self, name: &str, origin: &Origin, status: Status) {
        let reason = match status {
            Status::Meaningless(reason) => reason.to_owned(),
            Status::NotYet(feature) => {
                format!("{feature} is not supported yet")
            }
            Status::Used | Status::Refused(_) => return,
        };
        self.notices.push(Notice::Inert { name: name.to_owned(), origin: origin.clone(), reason });
    }

    fn report_unknown_key(&mut self, name: &str, setting: &Setting, strict: bool) {
        let origin = setting.origin.clone();
        if let Err(error) = RevocationConfig::reject_misspelt(name) {
            return self.problems.push(Problem { origin: Some(origin), error });
        }

        if let Some(reason) = removed_keys::removal_reason(name) {
            let name = name.to_owned();
            let reason = reason.to_owned();
            return self.notices.push(Notice::Inert { name, origin, reason });
        }

        let nearest = intended_key(name, setting);
        let is_strict_error = strict && !matches!(origin, Origin::Env { .. });
        let is_error = is_strict_error
            || nearest.is_some_and(|intended| self.is_fatal_misspelling(name, intended, setting));

        if is_error {
            let hint = nearest.map(|key| format!("; did you mean {key}?")).unwrap_or_default();
            let error = ConfigError::rule_violation(format!("unknown key {name}{hint}"));
            let problem = Problem { origin: Some(origin.clone()), error };
            if is_strict_error || !nearest.is_some_and(security_checks::is_security_config) {
                return self.problems.push(problem);
            }
            self.problems_if_secured.push(problem);
        }
        self.notices.push(Notice::Unknown { name: name.to_owned(), origin, nearest });
    }

    /// Whether `name`, a misspelling of the key `intended`, must stop the node. It is fatal if `intended` is critical
    /// and not set: the node would listen on the wrong address, run unsecured, or store its data in the wrong place.
    fn is_fatal_misspelling(&self, name: &str, intended: &str, setting: &Setting) -> bool {
        let Some(family) = critical_key_alternatives(intended) else { return false };
        // If the misspelled security key has a listener prefix, only a correct key with the same prefix counts as set.
        let prefix = match table::listener_base(name) {
            Some(base) if security_checks::is_security_config(intended) => {
                name.strip_suffix(base).unwrap_or_default()
            }
            _ => "",
        };
        let is_set = |key: &&str| {
            let setting = self.settings.get(&format!("{prefix}{key}"));
            setting.is_some_and(|it| it.origin != Origin::BuiltIn && !it.text.trim().is_empty())
        };

        // An environment variable may belong to another program, so treat it as a misspelling only if its value looks
        // like a listener, a path or an authorizer class.
        let text = &setting.text;
        if intended == "ssl.client.auth" {
            // Unrelated keys such as `ssl.client.cert` are spelled similarly, so fail only for the value `required`: no
            // other value enforces client authentication.
            return text.trim().eq_ignore_ascii_case("required") && !family.iter().any(is_set);
        }

        let is_meant_for_broker = !matches!(setting.origin, Origin::Env { .. })
            || text.contains("://")
            || text.starts_with('/')
            || is_authorizer_class(text);
        is_meant_for_broker && !text.trim().is_empty() && !family.iter().any(is_set)
    }
}

/// Whether a key belongs to a component that defines its own keys: a config provider, a plug-in or the authorizer.
fn is_component_key(name: &str) -> bool {
    let prefixes = ["config.providers.", "rsm.config.", "rlmm.config."];
    AUTHORIZER_KEYS.contains(&name) || prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Keys that determine a node's identity, listeners, security and data location. The keys in each inner list are
/// alternatives: setting one of them is sufficient.
const CRITICAL_KEYS: &[&[&str]] = &[
    &["process.roles"],
    &["node.id", "broker.id"],
    &["listeners"],
    &["advertised.listeners"],
    &["listener.security.protocol.map"],
    &["controller.listener.names"],
    &["controller.quorum.voters", "controller.quorum.bootstrap.servers"],
    &["log.dirs", "log.dir"],
    &["metadata.log.dir"],
    &["authorizer.class.name"],
    &[PRINCIPAL_BUILDER],
    &["ssl.client.auth"],
    &["sasl.enabled.mechanisms"],
    &["sasl.oauthbearer.jwks.endpoint.url"],
];

const PRINCIPAL_BUILDER: &str = "principal.builder.class";

fn critical_key_alternatives(name: &str) -> Option<&'static [&'static str]> {
    CRITICAL_KEYS.iter().copied().find(|family| family.contains(&name))
}

fn is_authorizer_class(text: &str) -> bool {
    text.contains('.') && text.trim().trim_end_matches(['"', '\'']).ends_with("Authorizer")
}

/// The known key that the unknown key `name` was probably meant to be.
fn intended_key(name: &str, setting: &Setting) -> Option<&'static str> {
    // Suggest `authorizer.class.name` for a value that is an authorizer class, unless the setting looks like another
    // program's, as in `kafka.rest.extension=com.acme.RestAuthorizer`.
    if is_authorizer_class(&setting.text)
        && (name.contains("authori") || setting.text.contains("kafka."))
    {
        return Some("authorizer.class.name");
    }

    let known_names = || table::broker_keys().map(|key| key.name);
    if let Some(nearest) = suggest::nearest(name, known_names()) {
        return Some(nearest);
    }

    // The key may be an environment variable name pasted into the file.
    if let Some(key) = env::key_of(name).and_then(|key| table::broker_key(&key)) {
        return Some(key.name);
    }

    // The key may also be a known key without its last word, such as `authorizer.class`.
    let extends_name = |key: &&str| key.rsplit_once('.').is_some_and(|(stem, _)| stem == name);
    if name.contains('.')
        && let Some(key) = known_names().find(extends_name)
    {
        return Some(key);
    }

    if let Some(key) = security_checks::intended_listener_key(name) {
        return Some(key);
    }
    table::broker_key(table::listener_base(name)?).map(|key| key.name)
}
