//! Java's system properties, which Kafka's users set in `KAFKA_OPTS` as `-Dname=value`.

use std::collections::BTreeMap;

use ottla_types::Secret;

use crate::provider::Lookup;

const JAAS_FILE: &str = "java.security.auth.login.config";
const CHECK_REVOCATION: &str = "com.sun.net.ssl.checkRevocation";
const TRUST_STORE: &str = "javax.net.ssl.trustStore";
const TRUST_STORE_PASSWORD: &str = "javax.net.ssl.trustStorePassword";
const SUPPORTED: [&str; 4] = [JAAS_FILE, CHECK_REVOCATION, TRUST_STORE, TRUST_STORE_PASSWORD];

/// The environment variables other than `KAFKA_OPTS` whose options reach Kafka's JVM.
pub(crate) const OTHER_JVM_VARIABLES: [&str; 8] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "_JAVA_OPTIONS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_LOG4J_OPTS",
];

/// Prefixes of the system properties that affect authentication or TLS in a JVM.
const SECURITY_PREFIXES: [&str; 11] = [
    "java.security.",
    "javax.security.",
    "javax.net.ssl.",
    "jdk.tls.",
    "jdk.certpath.",
    "https.",
    "ocsp.",
    "sun.security.",
    "com.sun.security.",
    "com.sun.net.ssl.",
    "org.apache.kafka.sasl.",
];

/// The path and password of `-Djavax.net.ssl.trustStore` in `KAFKA_OPTS`: the default trust store for connections that
/// configure none.
pub fn java_trust_store(lookup: &dyn Lookup) -> Option<(String, Option<Secret>)> {
    let java = SystemProperties::read(&lookup.env("KAFKA_OPTS")?, lookup);
    let get = |name| java.0.get(name).map(|text| unquoted(text)).filter(|text| !text.is_empty());
    Some((get(TRUST_STORE)?.to_owned(), get(TRUST_STORE_PASSWORD).map(Secret::from)))
}

/// The system properties that a JVM started with these options would have.
#[derive(Default)]
pub(crate) struct SystemProperties(BTreeMap<String, String>);

impl SystemProperties {
    /// Parses the value of `KAFKA_OPTS`.
    pub(crate) fn read(options: &str, lookup: &dyn Lookup) -> Self {
        let defaults = [("/", "/"), ("file.separator", "/"), ("java.io.tmpdir", "/tmp")];
        let mut all: BTreeMap<_, _> =
            defaults.map(|(name, text)| (name.into(), text.into())).into();
        for (name, variable) in [("user.home", "HOME"), ("user.name", "USER"), ("user.dir", "PWD")]
        {
            all.extend(lookup.env(variable).map(|value| (name.to_owned(), value)));
        }
        let definitions =
            options.split_whitespace().filter_map(|option| unquoted(option).strip_prefix("-D"));
        for property in definitions {
            let (name, value) = property.split_once('=').unwrap_or((property, ""));
            all.insert(name.to_owned(), value.to_owned());
        }
        Self(all)
    }

    pub(crate) fn jaas_file(&self) -> Option<&str> {
        let path = unquoted(self.0.get(JAAS_FILE)?);
        // Strip the second `=` of `-Dname==path`, which in Java means that no other JAAS file is read.
        let path = unquoted(path.strip_prefix('=').unwrap_or(path));
        Some(path.strip_prefix("file:").unwrap_or(path)).filter(|path| !path.is_empty())
    }

    /// Whether Java would check certificates for revocation.
    pub(crate) fn checks_revocation(&self) -> bool {
        self.0.get(CHECK_REVOCATION).is_some_and(|it| unquoted(it).eq_ignore_ascii_case("true"))
    }

    /// The names of the properties set here that Ottla supports in `KAFKA_OPTS`.
    pub(crate) fn supported_properties(&self) -> impl Iterator<Item = &'static str> {
        SUPPORTED.into_iter().filter(|name| self.0.contains_key(*name))
    }

    /// The security properties that have no effect, each with the reason.
    pub(crate) fn ignored_properties(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let names = self.0.keys().map(String::as_str);
        names.filter(|name| SECURITY_PREFIXES.iter().any(|it| name.starts_with(it))).filter_map(
            |name| {
                let reason = match name {
                    _ if SUPPORTED.contains(&name) => return None,
                    _ if SUPPORTED.iter().any(|it| it.eq_ignore_ascii_case(name)) => {
                        "property names are case-sensitive, as in javax.net.ssl.trustStore"
                    }
                    // Not worth a warning: Ottla detects the store type, and fetches CRLs from distribution points.
                    "javax.net.ssl.trustStoreType" | "com.sun.security.enableCRLDP" => return None,
                    "java.security.krb5.conf" => "set the environment variable KRB5_CONFIG instead",
                    _ if name.starts_with("jdk.tls.") || name.starts_with("https.") => {
                        "use ssl.enabled.protocols and ssl.cipher.suites to restrict TLS"
                    }
                    _ => "it configures the JVM, which Ottla does not use",
                };
                Some((name, reason))
            },
        )
    }

    /// Expands each `${name}` in the contents of a quoted JAAS value, as Java does. Returns `None` if a property is not
    /// set or the value expands to nothing. `${env:..}`, `${file:..}` and `${{..}}` are left unchanged.
    pub(crate) fn expand(&self, quoted: &str) -> Option<String> {
        let mut expanded = String::new();
        let mut rest = quoted;
        while let Some((before, after)) = rest.split_once("${") {
            let close = if after.starts_with('{') { "}}" } else { "}" };
            let Some((name, after)) = after.split_once(close) else { break };
            expanded.push_str(before);
            if ["{", "env:", "file:"].iter().any(|start| name.starts_with(start)) {
                expanded.extend(["${", name, close]);
            } else {
                for char in self.0.get(name)?.chars() {
                    expanded.extend(matches!(char, '\\' | '"' | '\'').then_some('\\'));
                    expanded.push(char);
                }
            }
            rest = after;
        }
        expanded.push_str(rest);
        (quoted.is_empty() || !expanded.is_empty()).then_some(expanded)
    }
}

fn unquoted(text: &str) -> &str {
    let strip_quotes = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    strip_quotes('"').or_else(|| strip_quotes('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NoLookup;

    #[test]
    fn jaas_file_is_found_among_other_options() {
        for (options, expected) in [
            ("-Xmx1g -Djava.security.auth.login.config=/j.conf -Da=b", Some("/j.conf")),
            ("\"-Djava.security.auth.login.config==file:/j.conf\"", Some("/j.conf")),
            ("-Djava.security.auth.login.config='/j.conf'", Some("/j.conf")),
            ("-Djava.security.auth.login.config=", None),
            ("-Xmx1g", None),
        ] {
            assert_eq!(
                SystemProperties::read(options, &NoLookup).jaas_file(),
                expected,
                "{options}"
            );
        }
    }

    #[test]
    fn properties_are_expanded_as_in_java() {
        let properties = SystemProperties::read(r#"-Da=1 -Da=${b} -Dq=x"\ -Dempty"#, &NoLookup);
        for (text, expected) in [
            ("", Some("")),
            ("$a {a} ${a}${/}${a}", Some("$a {a} ${b}/${b}")),
            ("${q}", Some(r#"x\"\\"#)),
            ("${{a}} ${env:A} ${a", Some("${{a}} ${env:A} ${a")),
            ("x${empty}", Some("x")),
            ("${empty}", None),
            ("${unset}", None),
            ("${vault:path:key}", None),
        ] {
            assert_eq!(properties.expand(text).as_deref(), expected, "{text}");
        }
    }
}
