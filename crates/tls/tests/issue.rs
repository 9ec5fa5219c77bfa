//! Tests that clients and servers can use the certificates and trust stores of the built-in CA.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use ottla_tls::{
    Authority, ClientTls, IssuedCertificate, ServerTls, StoreType, TlsSettings, Validity,
    trust_store,
};
use ottla_types::WallTime;

/// 1 January 2027.
const NOW: WallTime = WallTime::from_millis(1_798_761_600_000);
const DAY: Duration = Duration::from_secs(86_400);

fn valid_for_days(days: u32) -> Validity {
    Validity { begins: NOW.minus(DAY), expires: NOW.plus(DAY * days) }
}

fn settings(ca: &Authority, issued: &IssuedCertificate) -> TlsSettings {
    let mut settings = TlsSettings::default();
    settings.key_store_type = StoreType::Pem;
    settings.key = Some(issued.key.clone());
    settings.certificate_chain = Some(issued.certificate.as_str().into());
    settings.trust_store_type = StoreType::Pem;
    settings.trust_certificates = Some(ca.certificate_and_key().certificate.as_str().into());
    settings
}

#[test]
fn issued_certificate_is_trusted_and_valid_for_its_hosts() {
    let ca = Authority::new("CA of a cluster", valid_for_days(100)).unwrap();
    let hosts = ["b1.example", "10.0.0.1", "::1"].map(str::to_owned);
    let issued = ca.issue("node-1", &hosts, valid_for_days(40)).unwrap();
    let settings = settings(&ca, &issued);
    settings.check_own_certificate(NOW).unwrap();
    let tls = ServerTls::server(settings.clone()).unwrap();
    let facts = tls.certificate().unwrap();
    assert_eq!((facts.name.as_str(), facts.issuer.as_str()), ("CN=node-1", "CN=CA of a cluster"));
    assert_eq!((facts.days_left(NOW), facts.hosts), (40, hosts.to_vec()));
    for (host, matches_host) in
        [("b1.example", true), ("[::1]", true), ("b2.example", false), ("?", false)]
    {
        assert_eq!(tls.is_for_host(host), matches_host, "{host}");
    }
    let late = NOW.plus(41 * DAY);
    assert!(settings.check_own_certificate(late).unwrap_err().to_string().contains("expired"));
    let error = ca.issue("n", &["no host".to_owned()], valid_for_days(1)).unwrap_err();
    assert_eq!(error.to_string(), "\"no host\" is not a valid host name or IP address");
}

#[test]
fn inter_broker_stores_change_only_if_brokers_can_still_connect() {
    let [old, new] = ["old", "new"].map(|name| Authority::new(name, valid_for_days(100)).unwrap());
    let stores = |issuer: &Authority, trusted: &[&Authority]| {
        let issued = issuer.issue("node", &["a".to_owned()], valid_for_days(40)).unwrap();
        let trusted =
            String::from_iter(trusted.iter().map(|it| &*it.certificate_and_key().certificate));
        let mut settings = settings(issuer, &issued);
        settings.trust_certificates = Some(trusted.as_str().into());
        settings
    };
    let tls = ServerTls::server(stores(&old, &[&old])).unwrap();
    tls.set_inter_broker();
    assert!(tls.replace(stores(&new, &[&old]), NOW).is_err());
    let mut without_trust = stores(&old, &[&old]);
    without_trust.trust_certificates = None;
    let error = tls.replace(without_trust, NOW).unwrap_err().to_string();
    assert!(error.contains("the trust store cannot be removed"), "{error}");
    let last = stores(&new, &[&new]);
    assert!(tls.check_rolling_change(&last, NOW.plus(41 * DAY)).is_ok(), "the old one has expired");
    for step in [stores(&old, &[&old, &new]), stores(&new, &[&old, &new])] {
        assert!(tls.check_rolling_change(&last, NOW).is_err());
        tls.check_rolling_change(&step, NOW).unwrap();
        assert!(tls.replace(step, NOW).unwrap());
    }
    tls.check_rolling_change(&last, NOW).unwrap();
    tls.reset(stores(&new, &[&old])).unwrap();
    assert!(tls.replace(stores(&new, &[&old]), NOW).unwrap(), "the old stores were also untrusted");
}

#[test]
fn ca_can_be_reopened_from_its_pem_files() {
    let first = Authority::new("CA", valid_for_days(100)).unwrap();
    let IssuedCertificate { certificate, key } = first.certificate_and_key();
    let reopened = Authority::open(certificate, key, "ca.pem").unwrap();
    let issued = reopened.issue("node-1", &["a".to_owned()], valid_for_days(1)).unwrap();
    settings(&first, &issued).check_own_certificate(NOW).unwrap();
    let other = Authority::new("CA", valid_for_days(100)).unwrap();
    assert!(settings(&other, &issued).check_own_certificate(NOW).is_err());
    let error =
        Authority::open(certificate, &other.certificate_and_key().key, "ca.pem").unwrap_err();
    assert!(error.to_string().contains("ca.pem: the private key does not belong to"), "{error}");
    assert!(!format!("{first:?} {issued:?}").contains("PRIVATE"));
}

#[test]
fn trust_store_opens_only_with_its_password() {
    let ca = Authority::new("CA", valid_for_days(100)).unwrap();
    let store =
        trust_store(&ca.certificate_and_key().certificate, &"hush".into(), &[7; 20]).unwrap();
    let path = std::env::temp_dir().join(format!("ottla-trust-{}.p12", std::process::id()));
    std::fs::write(&path, store).unwrap();
    let open = |password: &str| {
        let mut settings = TlsSettings::default();
        settings.trust_store = Some(path.clone());
        settings.trust_store_type = StoreType::Pkcs12;
        settings.trust_store_password = Some(password.into());
        ClientTls::client(settings).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(open("hush"), Ok(()));
    assert!(open("hash").unwrap_err().contains("the store password is wrong"));
    std::fs::remove_file(&path).unwrap();
}
