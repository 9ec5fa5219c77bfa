//! Corrupt input: parsers may return an error or a different value, but never panic, authenticate a client or leak a
//! secret.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests may panic")]

mod shared;

use std::collections::BTreeMap;

use ottla_auth::{
    JaasModule, JsonWebKeys, KerberosRules, OAuthMessage, Operation, PlainMessage, Principal,
    ScramClient, ScramCredential, ScramDecoy, ScramMechanism, ScramServer, SignedTokens,
    TlsNameRules, UnsecuredTokens, unsecured_token,
};
use ottla_testkit::Random;
use ottla_types::WallTime;
use shared::{SECRET_MARKER, assert_no_secret_leak, corrupt, corrupt_text};

const NOW: WallTime = WallTime::from_millis(1_700_000_000_000);

fn with_random(test: &str, check: impl Fn(&mut Random)) {
    shared::with_random("corruption", test, 2_000, check);
}

#[test]
fn scram_rejects_corrupt_messages() {
    let mechanism = ScramMechanism::Sha256;
    let credential = ScramCredential::new(mechanism, SECRET_MARKER.as_bytes(), b"salt", 4_096);
    let (first, client) =
        ScramClient::start(mechanism, "alice", SECRET_MARKER.into(), true, &[1; 24]);
    let server = ScramServer::start(mechanism, &first).unwrap();
    let decoy = ScramDecoy::new(b"of all brokers", 4_096);
    let (challenge, server) = server.challenge(Some(credential), &decoy, &[2; 24]).unwrap();
    let (proof, verifier) = client.clone().answer(&challenge).unwrap();
    let response = server.clone().finish(&proof).unwrap();
    with_random("scram", |random| {
        assert_no_secret_leak(&ScramServer::start(mechanism, &corrupt(&first, random)));
        let other = corrupt(&proof, random);
        assert!(other == proof || server.clone().finish(&other).is_err());
        let other = corrupt(&response, random);
        assert!(other == response || verifier.clone().verify(&other).is_err());
        // Corrupt the challenge only occasionally: if it still parses, the client runs the slow password hash.
        if random.once_in(50) {
            assert_no_secret_leak(
                &client.clone().answer(&corrupt(&challenge, random)).map(|(_, v)| v),
            );
        }
    });
}

#[test]
fn corrupt_plain_and_oauth_messages_do_not_panic_or_leak() {
    let plain = PlainMessage::new("alice", SECRET_MARKER.into()).to_bytes();
    let extensions = BTreeMap::from([("trace".to_owned(), "x y".to_owned())]);
    let oauth =
        OAuthMessage::new(format!("a.{SECRET_MARKER}.c").into(), extensions).unwrap().to_bytes();
    with_random("plain_and_oauth", |random| {
        let message = PlainMessage::parse(&corrupt(&plain, random));
        // Skip the leak check if corruption moved the password into the username, which is not redacted.
        if !message.as_ref().is_ok_and(|message| message.user.contains(SECRET_MARKER)) {
            assert_no_secret_leak(&message);
        }
        let message = OAuthMessage::parse(&corrupt(&oauth, random));
        assert_no_secret_leak(&message);
        // Any message that parses must round-trip.
        if let Ok(message) = message {
            assert_eq!(OAuthMessage::parse(&message.to_bytes()), Ok(message));
        }
    });
}

#[test]
fn corrupt_tokens_and_keys_do_not_panic_or_leak() {
    let keys = include_str!("testdata/jwks.json");
    let tokens = include_str!("testdata/tokens.txt");
    let tokens: Vec<_> = tokens.lines().filter_map(|line| line.split_once(' ')).collect();
    let known_keys = JsonWebKeys::parse(keys).unwrap();
    with_random("tokens", |random| {
        let token = random.choose(&tokens).1;
        let signature = token.rsplit('.').next().unwrap();
        let corrupt = corrupt_text(token, random);
        for result in [
            UnsecuredTokens::default().check(&corrupt, NOW),
            SignedTokens::default().check(&corrupt, &known_keys, NOW),
        ] {
            let debug_output = format!("{result:?}");
            assert!(!debug_output.contains(&signature[..20]), "{debug_output}");
        }
        if let Ok(keys) = JsonWebKeys::parse(&corrupt_text(keys, random)) {
            let _ = SignedTokens::default().check(token, &keys, NOW);
        }
    });
}

#[test]
fn corrupt_claims_do_not_panic() {
    let header = "eyJhbGciOiJub25lIn0";
    let claims = r#"{"sub":"a","scope":["r","w"],"exp":1700003600,"iat":1.69e9,"aud":[[]],"n":-0}"#;
    with_random("claims", |random| {
        use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
        let claims = URL_SAFE_NO_PAD.encode(corrupt(claims.as_bytes(), random));
        let _ = UnsecuredTokens::default().check(&format!("{header}.{claims}."), NOW);
    });
}

#[test]
fn corrupt_login_modules_do_not_leak_values() {
    let text = format!(
        r#"a.Plain required username="alice" password="x{SECRET_MARKER}=y" /* or */ user_b='{SECRET_MARKER}\101'; // end
        a.OAuth required unsecuredLoginStringClaim_sub="{SECRET_MARKER}" unsecuredLoginNumberClaim_n="7";"#
    );
    let has_secret_in_name = |module: &JaasModule| {
        module.class.contains(SECRET_MARKER)
            || module.options().any(|(name, _)| name.contains(SECRET_MARKER))
    };
    with_random("login_modules", |random| {
        let modules = JaasModule::parse_all(&corrupt_text(&text, random));
        match &modules {
            // Skip the leak check if corruption made the secret parse as a module or option name, because names are not
            // redacted.
            Ok(modules) if modules.iter().any(has_secret_in_name) => {}
            _ => assert_no_secret_leak(&modules),
        }
        for module in modules.iter().flatten() {
            let _ = UnsecuredTokens::from_module(module);
            let _ = unsecured_token(module, NOW);
        }
    });
}

#[test]
fn corrupt_config_texts_do_not_panic() {
    let tls = r"RULE:^CN=(.*?),OU=(?<unit>[a-z]*).*$/$1@${unit}\/x/L, DEFAULT";
    let kerberos = "RULE:[2:$1@$0](.*@R.COM)s/([a-z]*)@.*/$1x/g/U";
    with_random("texts", |random| {
        let _ = Principal::parse_list(&corrupt_text("User:a;User:CN=b,O=c", random));
        let _ = corrupt_text("DESCRIBE_CONFIGS", random).parse::<Operation>();
        if let Ok(rules) = TlsNameRules::parse(&corrupt_text(tls, random)) {
            let _ = rules.apply(&corrupt_text("CN=äöü,OU=shop,C=DE", random));
        }
        if let Ok(rules) = KerberosRules::parse("R.COM", [&*corrupt_text(kerberos, random)]) {
            let _ = rules.apply(&corrupt_text("kafka/host@R.COM", random));
        }
    });
}
