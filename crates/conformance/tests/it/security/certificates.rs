//! Which certificates and stores a listener accepts, and revocation. The files are those of the tests of crate `tls`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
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
use ottla_testkit::{Folder, Kind, Node, NodeOptions, ottla_binary, run_bounded, wait_until};
use ottla_tls::rustls::{ClientConnection, StreamOwned};
use ottla_tls::{Authority, StoreType, TlsSettings};

use super::rotation::validity;
use super::*;

const CHECK_REVOCATION: &str = "-Dcom.sun.net.ssl.checkRevocation=true";

pub(super) fn store(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tls/tests/stores").join(name)
}

/// A node whose listener `TLS` demands certificates.
fn demanding(key_store: &Path, trust_store: &Path) -> NodeOptions {
    NodeOptions { listeners: vec!["TLS"], ..NodeOptions::default() }
        .with("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL")
        .with("ssl.client.auth", "required")
        .with("ssl.keystore.type", "PEM")
        .with("ssl.truststore.type", "PEM")
        .with("ssl.keystore.location", &key_store.display().to_string())
        .with("ssl.truststore.location", &trust_store.display().to_string())
}

/// Whether a client with this key store gets a response over TLS.
pub(super) fn is_served(
    address: &str,
    key_store: Option<&Path>,
    trust_store: &Path,
) -> Result<bool> {
    let mut settings = TlsSettings::default();
    (settings.key_store_type, settings.trust_store_type) = (StoreType::Pem, StoreType::Pem);
    settings.key_store = key_store.map(Path::to_owned);
    settings.trust_store = Some(trust_store.to_owned());
    let session = ClientConnection::new(settings.client_config()?, "localhost".try_into()?)?;
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(LIMIT))?;
    let mut stream = StreamOwned::new(session, socket);
    let api_versions = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];
    Ok(stream.write_all(&api_versions).and_then(|()| stream.read_exact(&mut [0; 10])).is_ok())
}

#[test]
fn client_certificates_are_accepted_and_rejected_as_by_kafka() -> Result<()> {
    let trust = store("certificates/trust.pem");
    let node =
        Node::start(Kind::target(), demanding(&store("certificates/accept-p521.pem"), &trust))?;
    let (mut count, mut wrong) = (0, Vec::new());
    for file in std::fs::read_dir(store("certificates"))? {
        let (path, name) = file.map(|it| (it.path(), it.file_name().display().to_string()))?;
        let is_expected = match name.split('-').next() {
            Some("accept") => true,
            Some("reject") => false,
            Some("strict") => node.kind() == Kind::Kafka,
            _ => continue,
        };
        count += 1;
        if is_served(node.listener("TLS")?, Some(&path), &trust)? != is_expected {
            wrong.push(name);
        }
    }
    ensure!(40 < count && wrong.is_empty(), "of {count}: {wrong:?}");
    Ok(())
}

#[test]
fn stores_in_ber_with_empty_passwords_and_without_entries_load() -> Result<()> {
    let stores = [
        ("BER", "server-ber.p12", "secret", ""),
        // The testkit removes a key whose value is empty, and a properties file ignores this space.
        ("EMPTY", "server-empty.p12", " ", ""),
        ("KEY", "server-key-password.p12", "secret", "key-secret"),
    ];
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,BER:SSL,EMPTY:SSL,KEY:SSL";
    let mut options =
        NodeOptions { listeners: stores.map(|it| it.0).into(), ..NodeOptions::default() }
            .with("listener.security.protocol.map", map)
            .with("ssl.truststore.location", &store("trust-empty.p12").display().to_string())
            .with("ssl.truststore.password", "secret");
    for (listener, file, password, key_password) in stores {
        let key = |name| format!("listener.name.{}.ssl.{name}", listener.to_lowercase());
        options = options
            .with(&key("keystore.location"), &store(file).display().to_string())
            .with(&key("keystore.type"), "PKCS12")
            .with(&key("keystore.password"), password)
            .with(&key("key.password"), key_password);
    }
    let node = Node::start(Kind::target(), options)?;
    for (listener, ..) in stores {
        ensure!(is_served(node.listener(listener)?, None, &store("ca.pem"))?, "{listener}");
    }
    Ok(())
}

/// A CA that publishes its CRL on loopback.
struct Ca {
    folder: Folder,
    certificate: X509,
    key: PKey<Private>,
    url: String,
    published: Arc<Mutex<Vec<u8>>>,
}

impl Ca {
    fn start() -> Result<Self> {
        let (folder, authority) = (Folder::new("crls")?, Authority::new("ca", validity()?)?);
        let files = authority.files();
        std::fs::write(folder.path().join("ca.pem"), &files.certificate)?;
        let server = TcpListener::bind("127.0.0.1:0")?;
        let (url, published) =
            (format!("http://{}", server.local_addr()?), Arc::<Mutex<Vec<u8>>>::default());
        let theirs = published.clone();
        std::thread::spawn(move || {
            for mut stream in server.incoming().flatten().take(1_000) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                let is_known = head.first().is_some_and(|line| line.starts_with("GET /ca.crl "));
                let body = theirs.lock().map(|it| it.clone()).unwrap_or_default();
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
        Ok(Self { folder, certificate, key, url, published })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a key store for localhost that names a distribution point at this CA.
    fn issue(&self, serial: u32, crl_name: &str) -> Result<PathBuf> {
        let mut name = X509Name::builder()?;
        name.append_entry_by_text("CN", "localhost")?;
        let key = PKey::ec_gen("prime256v1")?;
        let mut builder = X509::builder()?;
        builder.set_version(2)?;
        builder.set_serial_number(&*number(serial)?)?;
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
        let of_context = X509::builder()?;
        let context = of_context.x509v3_context(Some(&self.certificate), None);
        builder.append_extension(AuthorityKeyIdentifier::new().keyid(true).build(&context)?)?;
        builder.append_extension(CrlNumber::new(BigNum::from_u32(1)?)?.build()?)?;
        for serial in serials {
            let mut entry = X509RevokedBuilder::new()?;
            entry.set_serial_number(&*number(*serial)?)?;
            entry.set_revocation_date(self.certificate.not_before())?;
            builder.add_revoked(entry.build())?;
        }
        builder.sign(&self.key, MessageDigest::sha256())?;
        let der = builder.build()?.to_der()?;
        std::fs::write(self.path("ca.crl"), &der)?;
        *self.published.lock().ok().context("a panic")? = der;
        Ok(())
    }
}

fn number(value: u32) -> Result<Asn1Integer> {
    Ok(BigNum::from_u32(value)?.to_asn1_integer()?)
}

#[test]
fn javas_options_check_certificates_at_their_distribution_points() -> Result<()> {
    let ca = Ca::start()?;
    ca.revoke(&[3])?;
    let trust = ca.path("ca.pem");
    let mut options = demanding(&ca.issue(1, "ca.crl")?, &trust);
    options.jvm =
        vec![CHECK_REVOCATION.to_owned(), "-Dcom.sun.security.enableCRLDP=true".to_owned()];
    options.environment = vec![("KAFKA_OPTS".to_owned(), options.jvm.join(" "))];
    let node = Node::start(Kind::target(), options)?;
    for (serial, crl_name, is_expected) in
        [(2, "ca.crl", true), (3, "ca.crl", false), (4, "missing.crl", false)]
    {
        let own = ca.issue(serial, crl_name)?;
        ensure!(
            is_served(node.listener("TLS")?, Some(&own), &trust)? == is_expected,
            "{serial}: {}",
            node.tail()
        );
    }
    Ok(())
}

#[test]
fn ottla_applies_a_new_crl_file_and_its_tools_reject_a_revoked_broker() -> Result<()> {
    let ca = Ca::start()?;
    ca.revoke(&[9])?;
    let (trust, crls, own) =
        (ca.path("ca.pem"), ca.path("ca.crl").display().to_string(), ca.issue(2, "ca.crl")?);
    let options = demanding(&ca.issue(1, "ca.crl")?, &trust).with("ottla.ssl.crl.location", &crls);
    let node = Node::start(Kind::Ottla, options)?;
    let (address, mut admin) = (node.listener("TLS")?, admin(&node)?);
    ensure!(is_served(address, Some(&own), &trust)?);
    let key = "listener.name.tls.ottla.ssl.crl.location";
    let error = alter(&mut admin, 1, &[(key, &trust.display().to_string())])?;
    ensure!(error.as_ref().is_some_and(|it| it.contains("no CRL")), "{error:?}");
    ca.revoke(&[1, 2])?;
    ensure!(alter(&mut admin, 1, &[(key, &crls)])?.is_none());
    ensure!(!is_served(address, Some(&own), &trust)?);
    let reason = "it is revoked (serial number 02)";
    wait_until("the reason", LIMIT, || node.tail().contains(reason))?;

    let settings = format!(
        "security.protocol=SSL\nssl.keystore.type=PEM\nssl.truststore.type=PEM\nssl.keystore.location={}\n\
         ssl.truststore.location={}\n",
        ca.issue(3, "ca.crl")?.display(),
        trust.display()
    );
    let with_file = format!("ottla.ssl.crl.location={crls}");
    for (java_option, setting, is_checked) in
        [("", "", false), (CHECK_REVOCATION, "", true), ("", &with_file, true)]
    {
        std::fs::write(ca.path("client"), format!("{settings}{setting}"))?;
        let mut command = Command::new(ottla_binary()?);
        command.args(["topic", "list", "-b", address, "--command-config"]).arg(ca.path("client"));
        let ran = run_bounded(command.env("KAFKA_OPTS", java_option), "", LIMIT)?;
        let outcome =
            (ran.code == Some(0), ran.stderr.contains("it is revoked (serial number 01)"));
        ensure!(outcome == (!is_checked, is_checked), "{java_option}{setting}: {}", ran.stderr);
    }
    Ok(())
}
