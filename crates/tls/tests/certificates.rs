//! Tests which certificates are accepted and which CRLs apply. `stores/certificates/README.md` describes how they were
//! generated; the conformance tests present the same ones to Kafka.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod connection;
mod shared;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use connection::{connect, handshake, with_trust_store};
use ottla_tls::{ClientAuth, Crl, CrlFetcher, ServerTls, TlsSettings};
use shared::{NOW, pem_key_store, store_path};

/// Settings with a key store from `stores/certificates`.
fn settings_with_certificate(name: &str) -> TlsSettings {
    let mut settings = with_trust_store(
        pem_key_store(&format!("certificates/{name}.pem")),
        "certificates/trust.pem",
    );
    settings.client_auth = ClientAuth::Required;
    settings
}

fn fixture_names(prefix: &str) -> Vec<String> {
    let files = std::fs::read_dir(store_path("certificates")).unwrap();
    let files =
        files.map(|file| file.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned());
    let mut fixture_names = Vec::from_iter(files.filter(|name| name.starts_with(prefix)));
    fixture_names.sort();
    fixture_names
}

/// Presents the certificate `name` as a client to a server with the settings `verifier`, over TLS 1.2 and 1.3. Returns
/// the handshake error, or an empty string if the certificate is accepted.
fn client_error(name: &str, verifier: &TlsSettings) -> String {
    let [tls12, tls13] = ["TLSv1.2", "TLSv1.3"].map(|protocol| {
        let mut client = settings_with_certificate(name);
        client.protocols = vec![protocol.to_owned()];
        handshake(verifier, &client, "localhost").err().unwrap_or_default()
    });
    // Compare only part of the message, because validity errors include the current time.
    assert_eq!(tls12.split(':').nth(1), tls13.split(':').nth(1), "{name}: {tls12} / {tls13}");
    tls13
}

fn server_error(name: &str, verifier: &TlsSettings) -> String {
    let (mut server, mut verifier) = (settings_with_certificate(name), verifier.clone());
    (server.client_auth, verifier.verify_host) =
        (ClientAuth::None, !name.contains("version1") && !name.contains("second"));
    handshake(&server, &verifier, "localhost").err().unwrap_or_default()
}

#[test]
fn accepts_the_same_certificates_as_java() {
    let (names, usual) = (fixture_names("accept-"), settings_with_certificate("accept-usual"));
    assert!(names.len() > 20);
    for name in names {
        assert_eq!([client_error(&name, &usual), server_error(&name, &usual)], ["", ""], "{name}");
    }
}

#[test]
fn each_rejection_reports_its_reason() {
    let reasons = [
        ("reject-expired", "certificate expired on Feb  1 00:00:00 2020"),
        ("reject-expired-intermediate", "certificate expired on Feb  1 00:00:00 2020"),
        ("reject-expired-namesake", "certificate expired on Feb  1 00:00:00 2020"),
        ("reject-explicit-policy", "no explicit policy"),
        ("reject-forged-namesake", "UnknownIssuer"),
        ("reject-impostor", "signature failure"),
        ("reject-issued-by-client", "invalid CA certificate"),
        ("reject-issued-by-pinned", "UnknownIssuer"),
        ("reject-issued-by-version1", "invalid CA certificate"),
        (
            "reject-key-usage",
            "\"CN=reject-key-usage,O=Ottla\": its keyUsage lacks digitalSignature",
        ),
        ("reject-name-constraints", "permitted subtree violation"),
        ("reject-name-of-pinned", "UnknownIssuer"),
        ("reject-netscape-server", "its nsCertType lacks client"),
        ("reject-not-yet-valid", "not valid yet"),
        ("reject-path-length", "path length constraint exceeded"),
        ("reject-pinned-renewed", "UnknownIssuer"),
        ("reject-server-usage", "its extendedKeyUsage lacks clientAuth"),
        ("reject-unknown-ca", "UnknownIssuer"),
        ("reject-unknown-critical", "unhandled critical extension"),
        ("strict-constrained-root", "permitted subtree violation"),
        ("strict-explicit-policy", "no explicit policy"),
        ("strict-rsa1024-ca", "RSA below 2048 bits are not accepted"),
        ("strict-sha1", "SHA-1 and RSA below 2048 bits are not accepted"),
        ("strict-sha1-namesake", "UnknownIssuer"),
    ];
    assert_eq!(
        reasons.map(|(name, _)| name)[..],
        [fixture_names("reject-"), fixture_names("strict-")].concat()
    );
    let usual = settings_with_certificate("accept-usual");
    for (name, reason) in reasons {
        let error = client_error(name, &usual);
        assert!(error.contains(reason), "{name}: {error}");
        let error = server_error(name, &usual);
        assert!(
            if name.contains("server") { error.is_empty() } else { error.contains(reason) },
            "{name}: {error}"
        );
    }
}

fn crl_bytes(name: &str) -> Vec<u8> {
    std::fs::read(store_path(&format!("certificates/crl-{name}"))).unwrap()
}

#[test]
fn certificate_needs_a_current_complete_crl_that_does_not_list_it() {
    let path = std::env::temp_dir().join(format!("ottla-tls-crls-{}", std::process::id()));
    let mut verifier = settings_with_certificate("accept-usual");
    verifier.crl_file = Some(path.clone());
    for (name, crls, reason) in [
        ("crl-client", "root.pem", ""),
        ("crl-client", "revokes.pem", "it is revoked"),
        ("crl-client", "revokes.der", "it is revoked"),
        ("crl-client", "root.pem revokes.pem", "it is revoked"),
        ("crl-client", "expired.pem root.pem", ""),
        ("crl-client", "issuing.pem", "there is no CRL from its issuer"),
        ("crl-client", "impostor.pem", "not signed with its issuer's key"),
        ("crl-client", "expired.pem", "its CRL expired on Feb  1 00:00:00 2020"),
        ("crl-client", "delta.pem", "is a delta"),
        ("crl-client", "some-reasons.pem", "per-reason CRL"),
        ("crl-client", "own-partition.pem", ""),
        ("crl-client", "other-partition.pem", "only other certificates"),
        ("crl-client", "only-cas.pem", "only other certificates"),
        ("accept-version1", "revokes.pem", "it is revoked"),
        ("accept-below-intermediate", "root.pem issuing.pem", ""),
        ("accept-below-intermediate", "only-cas.pem issuing.pem", ""),
        (
            "accept-below-intermediate",
            "issuing.pem",
            "CN=issuing,O=Ottla\": its revocation status is unknown",
        ),
        (
            "accept-below-intermediate",
            "revokes-issuing.pem issuing.pem",
            "CN=issuing,O=Ottla\": it is revoked",
        ),
        ("accept-two-anchors", "also-trusted.pem", ""),
        ("accept-two-anchors", "also-trusted.pem revokes-issuing.pem", "it is revoked"),
        ("accept-two-anchors", "also-trusted.pem impostor.pem", ""),
        ("accept-three-anchors", "third.pem", ""),
        (
            "accept-three-anchors",
            "third.pem revokes-issuing.pem",
            "CN=also-trusted,O=Ottla\": it is revoked",
        ),
        ("accept-version1-namesake", "issuing.pem", "there is no CRL from its issuer"),
        ("accept-pinned", "root.pem", ""),
        ("accept-pinned", "revokes-pinned.pem", "it is revoked"),
    ] {
        std::fs::write(&path, Vec::from_iter(crls.split(' ').flat_map(crl_bytes))).unwrap();
        for error in [client_error(name, &verifier), server_error(name, &verifier)] {
            assert!(
                error.contains(reason) && error.is_empty() == reason.is_empty(),
                "{name} {crls}: {error}"
            );
        }
    }

    // A new file takes effect at the next reload, and a corrupt file leaves the old one in use.
    std::fs::write(&path, crl_bytes("root.pem")).unwrap();
    let key_store = path.with_extension("pem");
    std::fs::copy(verifier.key_store.replace(key_store.clone()).unwrap(), &key_store).unwrap();
    let (tls, client) = (
        ServerTls::server(verifier).unwrap(),
        settings_with_certificate("crl-client").client_config().unwrap(),
    );
    let is_accepted = || connect(tls.config(), Arc::clone(&client), "localhost").is_ok();
    assert!(is_accepted() && !tls.reload(NOW).unwrap());
    std::fs::write(&path, crl_bytes("revokes.pem")).unwrap();
    assert!(tls.reload(NOW).unwrap() && !is_accepted());
    std::fs::write(&path, "").unwrap();
    assert!(
        tls.reload(NOW).unwrap_err().to_string().contains("no CRL in PEM or DER") && !is_accepted()
    );
    std::fs::write(&path, crl_bytes("expired.pem")).unwrap();
    assert!(tls.reload(NOW).unwrap_err().to_string().contains("all its CRLs have expired"));
    // A missing key store does not block a CRL update.
    std::fs::remove_file(key_store).unwrap();
    std::fs::write(&path, crl_bytes("root.pem")).unwrap();
    assert!(tls.reload(NOW).is_err() && is_accepted());
    std::fs::remove_file(path).unwrap();
}

#[test]
fn distribution_points_are_fetched_in_every_handshake_and_only_for_trusted_certificates() {
    static IS_REVOKED: AtomicBool = AtomicBool::new(false);
    let with_fetcher = |mut settings: TlsSettings| {
        settings.crl_fetcher = Some(CrlFetcher::new(|url| {
            let name = if IS_REVOKED.load(Ordering::SeqCst) { "revokes.der" } else { "root.pem" };
            let crls = Crl::parse_all(&crl_bytes(name), url).unwrap();
            url.starts_with("http:").then(|| crls.into()).ok_or_else(|| "unsupported".to_owned())
        }));
        settings
    };
    for protocol in ["TLSv1.2", "TLSv1.3"] {
        let mut base = settings_with_certificate("crl-client");
        base.protocols = vec![protocol.to_owned()];
        for (server, client) in
            [(with_fetcher(base.clone()), base.clone()), (base.clone(), with_fetcher(base))]
        {
            // Reuse the configurations, so that the second handshake could resume the first session.
            let (server, client) =
                (server.server_config().unwrap(), client.client_config().unwrap());
            for is_revoked in [false, true] {
                IS_REVOKED.store(is_revoked, Ordering::SeqCst);
                let outcome = connect(Arc::clone(&server), Arc::clone(&client), "localhost");
                assert_eq!(outcome.is_err_and(|error| error.contains("it is revoked")), is_revoked);
            }
        }
    }
    let mut verifier = with_fetcher(settings_with_certificate("accept-usual"));
    assert!(client_error("accept-usual", &verifier).contains("it names no CRL distribution point"));
    // A CRL file that does not list the certificate must not hide a revocation at the distribution point.
    verifier.crl_file = Some(store_path("certificates/crl-root.pem"));
    assert!(client_error("crl-client", &verifier).contains("it is revoked"));

    let mut verifier = with_trust_store(settings_with_certificate("accept-usual"), "ca.pem");
    verifier.crl_fetcher =
        Some(CrlFetcher::new(|url| panic!("fetched {url} for an untrusted certificate")));
    assert!(server_error("crl-client", &verifier).contains("UnknownIssuer"));
}

#[test]
fn crl_file_with_trailing_or_mixed_content_is_rejected() {
    let (pem, der) = (crl_bytes("root.pem"), crl_bytes("revokes.der"));
    let utf16 = Vec::from_iter([0xff, 0xfe].into_iter().chain(pem.iter().flat_map(|it| [*it, 0])));
    for (parts, reason) in [
        ([&der, &der], "bytes after its CRL"),
        ([&der, &pem], "bytes after its CRL"),
        ([&pem, &der], "binary or UTF-16"),
        ([&pem, &utf16], "binary or UTF-16"),
    ] {
        let error =
            Crl::parse_all(&parts.map(Vec::as_slice).concat(), "f").unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn verified_crl_is_replaced_only_by_a_usable_crl_that_is_not_older() {
    let parse = |name| Crl::parse_all(&crl_bytes(name), "f").unwrap();
    let mut verifier = settings_with_certificate("accept-usual");
    verifier.crl_file = Some(store_path("certificates/crl-own-partition.pem"));
    let tls = ServerTls::server(verifier).unwrap();
    connect(
        tls.config(),
        settings_with_certificate("crl-client").client_config().unwrap(),
        "localhost",
    )
    .unwrap();
    let crls = tls.crls();
    for (name, is_kept) in [
        ("own-partition.pem", false),
        ("expired.pem", true),
        ("impostor.pem", true),
        ("issuing.pem", true),
        ("some-reasons.pem", true),
        ("only-cas.pem", true),
        ("other-partition.pem", true),
    ] {
        assert_eq!(crls.first().unwrap().must_stay_cached(&parse(name), NOW), is_kept, "{name}");
    }
    assert!(
        !parse("root.pem").first().unwrap().must_stay_cached(&[], NOW),
        "an unverified CRL must not be kept"
    );
}
