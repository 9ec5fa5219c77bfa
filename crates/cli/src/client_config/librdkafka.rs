//! Converts librdkafka's client configs, as used by kcat and most non-Java clients, to those of Kafka's Java client.

use std::io;

use ottla_cli_support::read_properties;
use ottla_config::properties::Property;

use super::Properties;

/// librdkafka's names for keys that have the same meaning in Java.
const ALIASES: [(&str, &str); 14] = [
    ("metadata.broker.list", "bootstrap.servers"),
    ("compression.codec", "compression.type"),
    ("request.required.acks", "acks"),
    ("queue.buffering.max.ms", "linger.ms"),
    ("message.timeout.ms", "delivery.timeout.ms"),
    ("message.send.max.retries", "retries"),
    ("socket.timeout.ms", "request.timeout.ms"),
    ("max.in.flight", "max.in.flight.requests.per.connection"),
    ("fetch.wait.max.ms", "fetch.max.wait.ms"),
    ("fetch.message.max.bytes", "max.partition.fetch.bytes"),
    ("sasl.mechanisms", "sasl.mechanism"),
    ("sasl.oauthbearer.client.id", "sasl.oauthbearer.client.credentials.client.id"),
    ("sasl.oauthbearer.client.secret", "sasl.oauthbearer.client.credentials.client.secret"),
    ("ssl.crl.location", "ottla.ssl.crl.location"),
];

/// For each credential, librdkafka's keys and the prefix of the Java keys that configure the same thing.
const CREDENTIALS: [(&[&str], &str); 3] = [
    (
        &[
            "sasl.username",
            "sasl.password",
            "sasl.kerberos.principal",
            "sasl.kerberos.keytab",
            "sasl.oauthbearer.method",
            "sasl.oauthbearer.extensions",
        ],
        "sasl.jaas.",
    ),
    (&["ssl.ca.location", "ssl.ca.pem"], "ssl.truststore."),
    (
        &["ssl.key.location", "ssl.key.pem", "ssl.certificate.location", "ssl.certificate.pem"],
        "ssl.keystore.",
    ),
];

const VERIFICATION_KEY: &str = "enable.ssl.certificate.verification";

/// The supported keys that only librdkafka has.
pub(super) fn keys() -> impl Iterator<Item = &'static str> {
    let credentials = CREDENTIALS.iter().flat_map(|(keys, _)| keys.iter().copied());
    ALIASES.iter().map(|(alias, _)| *alias).chain(credentials).chain([VERIFICATION_KEY])
}

pub(crate) fn java_name(key: &str) -> &str {
    ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |(_, name)| name)
}

/// Java's spelling of a value; `key` is the Java name.
pub(super) fn java_value<'a>(key: &str, value: &'a str) -> Result<&'a str, String> {
    Ok(match (key, value.trim().to_ascii_lowercase().as_str()) {
        ("auto.offset.reset", "smallest" | "beginning") => "earliest",
        ("auto.offset.reset", "largest" | "end") => "latest",
        ("auto.offset.reset", "error") => "none",
        ("ssl.endpoint.identification.algorithm", "none") => "",
        // In librdkafka, zero disables the timeout.
        ("delivery.timeout.ms", "0") => "2147483647",
        (VERIFICATION_KEY, "true") => value,
        (VERIFICATION_KEY, _) => {
            return Err(format!("{key} must be true: name the broker's CA in ssl.ca.location"));
        }
        _ => value,
    })
}

/// Parses `key=value` lines as kcat does, where a backslash is an ordinary character except before `:` and `=`. Returns
/// `None` if the file is to be read as Java properties: it has none of librdkafka's keys, or has Java's credentials or
/// syntax.
pub(super) fn parse_file(text: &str) -> Option<Vec<Property>> {
    let text = text.replace("\r\n", "\n");
    let lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim());
    let content = (1..).zip(lines).filter(|(_, text)| !text.is_empty() && !text.starts_with('#'));
    let parse = |(line, text): (usize, &str)| {
        let (key, value) = text.split_once('=').filter(|(key, _)| !key.contains(':'))?;
        let value = value.trim().replace("\\:", ":").replace("\\=", "=");
        Some(Property { key: key.trim().to_owned(), value, line })
    };
    let entries: Vec<Property> = content.map(parse).collect::<Option<_>>()?;
    let is_own = |entry: &Property| keys().any(|key| key == entry.key);
    let is_java = |entry: &Property| {
        let is_shared = matches!(&*entry.key, "ssl.keystore.location" | "ssl.keystore.password");
        !is_shared && CREDENTIALS.iter().any(|(_, java)| entry.key.starts_with(java))
    };
    (entries.iter().any(is_own) && !entries.iter().any(is_java)).then_some(entries)
}

/// Removes the Java form of each credential that `overrides` has in librdkafka's form.
pub(super) fn remove_overridden(properties: &mut Properties, overrides: &Properties) {
    for (own, java) in CREDENTIALS {
        if own.iter().any(|key| overrides.contains_key(*key)) {
            properties.retain(|key, _| !key.starts_with(java));
        }
    }
}

/// Keeps only Java's form of a credential that is given in both forms.
pub(super) fn remove_shadowed(properties: &mut Properties) {
    for (own, java) in CREDENTIALS {
        if properties.keys().any(|key| key.starts_with(java) && !key.ends_with(".type")) {
            properties.retain(|key, _| !own.contains(&key.as_str()));
        }
    }
}

/// Adds the Java configs for librdkafka's credentials.
pub(crate) fn convert_security(properties: &mut Properties) -> io::Result<()> {
    let protocol =
        properties.get("security.protocol").map(|it| it.to_uppercase()).unwrap_or_default();
    let mut converted = Vec::new();
    if protocol.contains("SSL") {
        converted.extend(convert_tls(properties)?);
    }
    if protocol.contains("SASL") {
        converted.extend(convert_sasl(properties)?);
    }
    properties.extend(converted.into_iter().map(|(key, value)| (key.to_owned(), value)));
    Ok(())
}

type Converted = Vec<(&'static str, String)>;

fn convert_tls(properties: &Properties) -> io::Result<Converted> {
    let pem = |name: &str| match properties.get(&format!("{name}.location")).map(|it| it.trim()) {
        // `probe` selects the system's certificates, which are the default here.
        None | Some("probe") => Ok(properties.get(&format!("{name}.pem")).cloned()),
        Some(path) => read_properties(path.as_ref())
            .map(Some)
            .map_err(|error| io::Error::other(format!("{name}.location {path}: {error}"))),
    };
    let mut converted = Vec::new();
    if let Some(certificates) = pem("ssl.ca")? {
        converted.push(("ssl.truststore.type", "PEM".to_owned()));
        converted.push(("ssl.truststore.certificates", certificates));
    }
    match (pem("ssl.key")?, pem("ssl.certificate")?) {
        (Some(key), Some(chain)) => converted.extend([
            ("ssl.keystore.type", "PEM".to_owned()),
            ("ssl.keystore.key", key),
            ("ssl.keystore.certificate.chain", chain),
        ]),
        (None, None) => {}
        _ => {
            return Err(io::Error::other(
                "ssl.key.location and ssl.certificate.location must be set together",
            ));
        }
    }
    Ok(converted)
}

/// Builds `sasl.jaas.config` from librdkafka's SASL configs. Returns nothing if there are none to convert.
fn convert_sasl(properties: &Properties) -> io::Result<Converted> {
    let [(sasl_credential_keys, _), ..] = CREDENTIALS;
    let has_credentials = sasl_credential_keys.iter().any(|key| properties.contains_key(*key));
    if !has_credentials && properties.contains_key("sasl.jaas.config") {
        return Ok(Vec::new());
    }

    let mechanism = sasl_mechanism(properties);
    let (module, options) = match mechanism {
        Some("GSSAPI") => ("Krb5LoginModule", kerberos_options(properties)),
        // The client reports what is missing, in Java's terms.
        _ if !has_credentials => return Ok(Vec::new()),
        Some("OAUTHBEARER") => ("OAuthBearerLoginModule", oauth_options(properties)?),
        Some("PLAIN") => ("PlainLoginModule", password_options(properties)?),
        _ => ("ScramLoginModule", password_options(properties)?),
    };

    let jaas = format!("{module} required {};", options.join(" "));
    let mut converted = vec![("sasl.jaas.config", jaas)];
    converted.extend(mechanism.map(|name| ("sasl.mechanism", name.to_owned())));
    Ok(converted)
}

fn sasl_mechanism(properties: &Properties) -> Option<&str> {
    if let Some(mechanism) = properties.get("sasl.mechanism") {
        return Some(mechanism.trim());
    }

    // librdkafka's default is GSSAPI. With other credentials, an error about the missing mechanism is more helpful.
    let has_key = |prefix: &str| properties.keys().any(|key| key.starts_with(prefix));
    let is_kerberos = has_key("sasl.kerberos.") && !has_key("sasl.username");
    is_kerberos.then_some("GSSAPI")
}

fn kerberos_options(properties: &Properties) -> Vec<String> {
    let mut options = vec![option("serviceName", "kafka")];
    if let Some(principal) = properties.get("sasl.kerberos.principal") {
        options.push(option("principal", principal));
    }
    if let Some(keytab) = properties.get("sasl.kerberos.keytab") {
        options.extend([option("useKeyTab", "true"), option("keyTab", keytab)]);
    }
    options
}

fn oauth_options(properties: &Properties) -> io::Result<Vec<String>> {
    require_for_sasl(properties, "sasl.oauthbearer.token.endpoint.url")?;

    let extensions = properties.get("sasl.oauthbearer.extensions").map_or("", String::as_str);
    let mut options = Vec::new();
    for extension in extensions.split(',').filter(|it| !it.trim().is_empty()) {
        let (name, value) = extension.split_once('=').ok_or_else(|| {
            io::Error::other("sasl.oauthbearer.extensions must be a list of key=value")
        })?;
        options.push(option(&format!("extension_{}", name.trim()), value));
    }
    Ok(options)
}

fn password_options(properties: &Properties) -> io::Result<Vec<String>> {
    let username = require_for_sasl(properties, "sasl.username")?;
    let password = require_for_sasl(properties, "sasl.password")?;
    require_for_sasl(properties, "sasl.mechanism")?;

    Ok(vec![option("username", username), option("password", password)])
}

fn require_for_sasl<'a>(properties: &'a Properties, key: &str) -> io::Result<&'a str> {
    let value = properties.get(key).map(String::as_str);
    value.ok_or_else(|| io::Error::other(format!("SASL requires {key}, which is not set")))
}

/// Formats an option of a JAAS login module.
fn option(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use ottla_client::{Login, Security};

    use super::*;
    use crate::client_config::select_supported;

    fn login(file: &str) -> Result<Login, String> {
        let text =
            format!("security.protocol=sasl_plaintext\r{}\r\n", file.replace(" | ", "\r\n\r\n"));
        let (mut properties, ignored) =
            select_supported(super::super::parse_file(&text).unwrap(), false);
        assert_eq!(ignored, [""; 0]);
        remove_shadowed(&mut properties);
        convert_security(&mut properties).map_err(|error| error.to_string())?;
        Ok(Security::from_properties(&properties).unwrap().login.unwrap())
    }

    #[test]
    fn passwords_keep_backslashes_and_quotes() {
        let file = r#"sasl.mechanisms=PLAIN | sasl.password = a\ub"c;\ | sasl.username=ada | ssl.keystore.password=p"#;
        let Ok(Login::Plain { user, password }) = login(file) else { panic!() };
        assert_eq!((user.as_str(), password.expose()), ("ada", r#"a\ub"c;\"#));
    }

    #[test]
    fn java_credentials_win_within_a_file() {
        let file = r#"sasl.mechanism=PLAIN | sasl.jaas.config=M required username="java" \
            password="p"; | sasl.username=c | sasl.password=p"#;
        assert!(matches!(login(file), Ok(Login::Plain { user, .. }) if user == "java"));
    }

    #[test]
    fn kerberos_and_oidc_configs_are_converted() {
        let file = "sasl.mechanisms=GSSAPI | sasl.kerberos.principal=a@B | sasl.kerberos.keytab=/k";
        let Ok(Login::Kerberos(kerberos)) = login(file) else { panic!() };
        assert_eq!(
            (kerberos.principal.as_deref(), kerberos.service.as_str()),
            (Some("a@B"), "kafka")
        );
        assert_eq!(kerberos.keytab, Some("/k".into()));
        let file = "sasl.mechanisms=OAUTHBEARER | sasl.oauthbearer.method=oidc | \
                    sasl.oauthbearer.client.id=a | sasl.oauthbearer.client.secret=b | \
                    sasl.oauthbearer.token.endpoint.url=http://localhost:1/token";
        assert!(matches!(login(file), Ok(Login::Tokens(_))));
    }

    #[test]
    fn kerberos_configs_need_no_mechanism() {
        for file in ["sasl.kerberos.keytab=/k", "sasl.kerberos.service.name=kafka"] {
            assert!(matches!(login(file), Ok(Login::Kerberos(_))), "{file}");
        }

        let file = "sasl.kerberos.service.name=kafka | sasl.username=ada | sasl.password=p";
        assert_eq!(login(file).unwrap_err(), "SASL requires sasl.mechanism, which is not set");
    }

    #[test]
    fn missing_credential_is_named() {
        let error = login("sasl.mechanisms=SCRAM-SHA-512 | sasl.username=ada").unwrap_err();
        assert_eq!(error, "SASL requires sasl.password, which is not set");
    }
}
