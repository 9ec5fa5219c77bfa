//! Certificate revocation lists, from files and distribution points.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use anyhow::{Result, ensure};
use openssl::asn1::{Asn1Integer, Asn1Time};
use openssl::bn::BigNum;
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::{AuthorityKeyIdentifier, CrlNumber};
use openssl::x509::{X509, X509CrlBuilder, X509Extension, X509Name, X509RevokedBuilder};
use ottla_testkit::{
    Node, NodeKind, TempDir, free_port, ottla_binary, run_with_timeout, wait_until,
};
use ottla_tls::Authority;

use super::certificates::{can_connect_over_tls, mtls_options};
use super::rotation::ninety_day_validity;
use super::*;

const CHECK_REVOCATION: &str = "-Dcom.sun.net.ssl.checkRevocation=true";

/// A CA that publishes its CRL on loopback.
struct TestAuthority {
    dir: TempDir,
    certificate: X509,
    key: PKey<Private>,
    url: String,
    published: Arc<Mutex<Vec<u8>>>,
}

impl TestAuthority {
    fn start() -> Result<Self> {
        let (dir, authority) =
            (TempDir::new("crls")?, Authority::new("ca", ninety_day_validity()?)?);
        let files = authority.certificate_and_key();
        std::fs::write(dir.path().join("ca.pem"), &files.certificate)?;
        let server = TcpListener::bind("127.0.0.1:0")?;
        let (url, published) =
            (format!("http://{}", server.local_addr()?), Arc::<Mutex<Vec<u8>>>::default());
        let served_crl = published.clone();
        std::thread::spawn(move || {
            for mut stream in server.incoming().flatten().take(1_000) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                let is_known = head.first().is_some_and(|line| line.starts_with("GET /ca.crl "));
                let body = served_crl.lock().map(|it| it.clone()).unwrap_or_default();
                let status = if is_known { "200 OK" } else { "404 Not Found" };
                let head = format!(
                    "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                    body.len()
                );
                // The client may be gone.
                let _ = stream.write_all(&[head.as_bytes(), &body].concat());
            }
        });
        let certificate = X509::from_pem(files.certificate.as_bytes())?;
        let key = PKey::private_key_from_pem(files.key.expose().as_bytes())?;
        Ok(Self { dir, certificate, key, url, published })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the JVM options that make this the only CA in the default trust store.
    fn java_trust_store(&self) -> Result<Vec<String>> {
        let pem = String::from_utf8(self.certificate.to_pem()?)?;
        let path = self.path("ca.p12");
        std::fs::write(&path, ottla_tls::trust_store(&pem, &PASSWORD.into(), &[7; 16])?)?;
        Ok(vec![
            format!("-Djavax.net.ssl.trustStore={}", path.display()),
            format!("-Djavax.net.ssl.trustStorePassword={PASSWORD}"),
        ])
    }

    /// Writes a key store for localhost. Its CRL distribution point is the path `crl_name` on this CA's server.
    fn issue_key_store(&self, serial: u32, crl_name: &str) -> Result<PathBuf> {
        let mut name = X509Name::builder()?;
        name.append_entry_by_text("CN", "localhost")?;
        let key = PKey::ec_gen("prime256v1")?;
        let mut builder = X509::builder()?;
        builder.set_version(2)?;
        builder.set_serial_number(&*asn1_integer(serial)?)?;
        builder.set_subject_name(&name.build())?;
        builder.set_issuer_name(self.certificate.subject_name())?;
        builder.set_not_before(self.certificate.not_before())?;
        builder.set_not_after(self.certificate.not_after())?;
        builder.set_pubkey(&key)?;
        let point = format!("URI:{}/{crl_name}", self.url);
        #[expect(deprecated, reason = "there is no builder for this extension")]
        builder.append_extension(X509Extension::new(
            None,
            None,
            "crlDistributionPoints",
            &point,
        )?)?;
        builder.sign(&self.key, MessageDigest::sha256())?;
        let path = self.path(&format!("{serial}.pem"));
        std::fs::write(
            &path,
            [key.private_key_to_pem_pkcs8()?, builder.build().to_pem()?].concat(),
        )?;
        Ok(path)
    }

    /// Publishes a CRL, and writes it to the file `ca.crl`.
    fn revoke(&self, serials: &[u32]) -> Result<()> {
        let mut builder = X509CrlBuilder::new()?;
        builder.set_issuer_name(self.certificate.subject_name())?;
        builder.set_last_update(self.certificate.not_before())?;
        builder.set_next_update(&*Asn1Time::days_from_now(7)?)?;
        let context_builder = X509::builder()?;
        let context = context_builder.x509v3_context(Some(&self.certificate), None);
        builder.append_extension(AuthorityKeyIdentifier::new().keyid(true).build(&context)?)?;
        builder.append_extension(CrlNumber::new(BigNum::from_u32(1)?)?.build()?)?;
        for serial in serials {
            let mut entry = X509RevokedBuilder::new()?;
            entry.set_serial_number(&*asn1_integer(*serial)?)?;
            entry.set_revocation_date(self.certificate.not_before())?;
            builder.add_revoked(entry.build())?;
        }
        builder.sign(&self.key, MessageDigest::sha256())?;
        let der = builder.build()?.to_der()?;
        std::fs::write(self.path("ca.crl"), &der)?;
        *self.published.lock().ok().context("the CRL mutex is poisoned")? = der;
        Ok(())
    }
}

fn asn1_integer(value: u32) -> Result<Asn1Integer> {
    Ok(BigNum::from_u32(value)?.to_asn1_integer()?)
}

#[test]
fn jvm_options_enable_crl_distribution_point_checks() -> Result<()> {
    let ca = TestAuthority::start()?;
    ca.revoke(&[3])?;
    let trust = ca.path("ca.pem");
    let mut options = mtls_options(&ca.issue_key_store(1, "ca.crl")?, &trust);
    options.jvm =
        vec![CHECK_REVOCATION.to_owned(), "-Dcom.sun.security.enableCRLDP=true".to_owned()];
    options.environment = vec![("KAFKA_OPTS".to_owned(), options.jvm.join(" "))];
    let node = Node::start(NodeKind::under_test(), options)?;
    for (serial, crl_name, is_expected) in
        [(2, "ca.crl", true), (3, "ca.crl", false), (4, "missing.crl", false)]
    {
        let client_store = ca.issue_key_store(serial, crl_name)?;
        ensure!(
            can_connect_over_tls(node.listener("TLS")?, Some(&client_store), &trust)?
                == is_expected,
            "{serial}: {}",
            node.output_tail()
        );
    }
    Ok(())
}

#[test]
fn listener_without_a_trust_store_uses_the_jvm_trust_store() -> Result<()> {
    let (ca, other) = (TestAuthority::start()?, TestAuthority::start()?);
    let mut options = mtls_options(&ca.issue_key_store(1, "")?, Path::new(""))
        .with_property("ssl.truststore.type", "");
    options.jvm = ca.java_trust_store()?;
    options.jvm.push("-Djdk.tls.server.protocols=TLSv1.3,TLSv1.2".to_owned());
    options.environment = vec![("KAFKA_OPTS".to_owned(), options.jvm.join(" "))];
    let node = Node::start(NodeKind::under_test(), options)?;
    let (address, trust) = (node.listener("TLS")?, ca.path("ca.pem"));
    ensure!(can_connect_over_tls(address, Some(&ca.issue_key_store(2, "")?), &trust)?);
    ensure!(!can_connect_over_tls(address, Some(&other.issue_key_store(2, "")?), &trust)?);
    let log = std::fs::read_to_string(node.dir().join("log"))?;
    let is_warned = log.contains("-Djdk.tls.server.protocols has no effect");
    if node.kind() == NodeKind::Kafka {
        return Ok(());
    }
    ensure!(is_warned && !log.contains("trustStore"), "{log}");
    std::fs::copy(other.path("ca.pem"), ca.path("ca.p12"))?;
    let key_store =
        ("listener.name.tls.ssl.keystore.location", &*ca.path("1.pem").display().to_string());
    ensure!(alter_broker_configs(&mut connect_as_admin(&node)?, 1, &[key_store])?.is_none());
    ensure!(
        !can_connect_over_tls(address, Some(&ca.path("2.pem")), &trust)?,
        "the store was not reloaded"
    );
    ensure!(can_connect_over_tls(address, Some(&other.path("2.pem")), &trust)?);
    Ok(())
}

#[test]
fn ottla_applies_a_new_crl_file_and_its_tools_reject_a_revoked_broker() -> Result<()> {
    let ca = TestAuthority::start()?;
    ca.revoke(&[9])?;
    let (trust, crls, client_store) = (
        ca.path("ca.pem"),
        ca.path("ca.crl").display().to_string(),
        ca.issue_key_store(2, "ca.crl")?,
    );
    let options = mtls_options(&ca.issue_key_store(1, "ca.crl")?, &trust)
        .with_property("ottla.ssl.crl.location", &crls);
    let node = Node::start(NodeKind::Ottla, options)?;
    let (address, mut admin) = (node.listener("TLS")?, connect_as_admin(&node)?);
    ensure!(can_connect_over_tls(address, Some(&client_store), &trust)?);
    let key = "listener.name.tls.ottla.ssl.crl.location";
    let error = alter_broker_configs(&mut admin, 1, &[(key, &trust.display().to_string())])?;
    ensure!(error.as_ref().is_some_and(|it| it.contains("no CRL")), "{error:?}");
    ca.revoke(&[1, 2])?;
    ensure!(alter_broker_configs(&mut admin, 1, &[(key, &crls)])?.is_none());
    ensure!(!can_connect_over_tls(address, Some(&client_store), &trust)?);
    let reason = "it is revoked (serial number 02)";
    wait_until("the revocation to be logged", TIMEOUT, || node.output_tail().contains(reason))?;

    let settings = format!(
        "security.protocol=SSL\nssl.keystore.type=PEM\nssl.truststore.type=PEM\nssl.keystore.location={}\n\
         ssl.truststore.location={}\n",
        ca.issue_key_store(3, "ca.crl")?.display(),
        trust.display()
    );
    let with_file = format!("ottla.ssl.crl.location={crls}");
    for (java_option, setting, is_checked) in
        [("", "", false), (CHECK_REVOCATION, "", true), ("", &with_file, true)]
    {
        std::fs::write(ca.path("client"), format!("{settings}{setting}"))?;
        let mut command = Command::new(ottla_binary()?);
        command.args(["topic", "list", "-b", address, "--command-config"]).arg(ca.path("client"));
        let result = run_with_timeout(command.env("KAFKA_OPTS", java_option), "", TIMEOUT)?;
        let outcome =
            (result.code == Some(0), result.stderr.contains("it is revoked (serial number 01)"));
        ensure!(outcome == (!is_checked, is_checked), "{java_option}{setting}: {}", result.stderr);
    }
    Ok(())
}

/// The node's HTTPS listener stands in for the JWKS, token, JMX and OTLP servers, since only the TLS handshake matters.
#[test]
fn ottla_rejects_a_revoked_https_server_on_every_path() -> Result<()> {
    let ca = TestAuthority::start()?;
    ca.revoke(&[1])?;
    let path = |name| ca.path(name).display().to_string();
    let port = free_port()?;
    let url = format!("https://localhost:{port}");
    let https = options()
        .with_property("ottla.http.listener", &format!("127.0.0.1:{port}"))
        .with_property("ottla.http.ssl.keystore.type", "PEM")
        .with_property("ottla.http.ssl.keystore.location", &ca.issue_key_store(1, "ca.crl")?.display().to_string())
        .with_property("listener.name.users.sasl.enabled.mechanisms", "OAUTHBEARER")
        .with_property("sasl.oauthbearer.jwks.endpoint.url", &url)
        .with_property(
            "listener.name.users.oauthbearer.sasl.server.callback.handler.class",
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
        )
        .with_property(
            "listener.name.users.oauthbearer.sasl.jaas.config",
            &format!(
                "org.apache.kafka.OAuthBearerLoginModule required ssl.truststore.type=PEM ssl.truststore.location=\"{}\" \
                 ottla.ssl.crl.location=\"{}\";",
                path("ca.pem"),
                path("ca.crl")
            ),
        );
    let node = Node::start(NodeKind::Ottla, https)?;
    let reason = "it is revoked (serial number 01)";
    wait_until("the JWKS request to fail", TIMEOUT, || node.output_tail().contains(reason))?;

    let write_client = |name, option: &str| {
        let settings = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n\
             sasl.login.retry.backoff.max.ms=1\n\
             sasl.jaas.config=org.apache.kafka.OAuthBearerLoginModule required clientId=a clientSecret=b {option};"
        );
        std::fs::write(ca.path(name), settings)
    };
    write_client("client", "")?;
    write_client("misspelt", "ottla.ssl.crl.fetch=true")?;
    let scenario = "setup: {topics: {t: {}}}\nscenarios: {a: {action: produce, topic: t, rate: 10, duration: 200ms}}";
    std::fs::write(ca.path("load.yaml"), scenario)?;
    let trust = ca.java_trust_store()?.join(" ");
    let run = |arguments: &str, java_option| {
        let mut command = Command::new(ottla_binary()?);
        let mut parts = arguments.split(' ');
        command
            .arg0(parts.next().context("no program name")?)
            .args(parts)
            .current_dir(ca.dir.path());
        command.env("KAFKA_OPTS", format!("{trust} {java_option}"));
        run_with_timeout(&mut command, "", TIMEOUT).map(|result| result.stdout + &result.stderr)
    };
    let list =
        format!("ottla topic list --timeout 2 -b {} --command-config", node.listener("USERS")?);
    for arguments in [
        format!("ottla metrics list --http {url}"),
        format!("kafka-jmx --one-time true --jmx-url {url}"),
        format!("ottla load run load.yaml -b {} --out otlp={url}", node.bootstrap()),
        format!("{list} client"),
    ] {
        for (java_option, is_checked) in [("", false), (CHECK_REVOCATION, true)] {
            let output = run(&arguments, java_option)?;
            ensure!(output.contains(reason) == is_checked, "{arguments} {java_option}: {output}");
        }
    }
    let output = run(&format!("{list} misspelt"), "")?;
    ensure!(output.contains("unknown key ottla.ssl.crl.fetch;"), "{output}");
    Ok(())
}
