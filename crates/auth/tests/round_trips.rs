//! Round-trip tests with arbitrary characters for SASL messages, login modules, principals and ACL enum names.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests may panic")]

mod shared;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ottla_auth::{
    JaasModule, OAuthMessage, Operation, PatternFilter, PatternType, Permission, PlainError,
    PlainMessage, Principal, ResourceType, ScramClient, ScramCredential, ScramDecoy, ScramError,
    ScramMechanism, ScramServer, TlsNameRules, UnsecuredTokens, host_name, unsecured_token,
};
use ottla_testkit::Random;
use ottla_types::WallTime;
use shared::random_text;

fn with_random(test: &str, default_cases: u64, check: impl Fn(&mut Random)) {
    shared::with_random("round_trips", test, default_cases, check);
}

/// Returns `text`, possibly with one character inserted or removed.
fn maybe_mutate(text: &str, random: &mut Random) -> String {
    let mut chars: Vec<char> = text.chars().collect();
    let at = random.index(chars.len() + 1);
    match random.below(4) {
        0 => chars.insert(at, *random.choose(&['x', ' ', '=', ','])),
        1 if at < chars.len() => drop(chars.remove(at)),
        _ => {}
    }
    chars.into_iter().collect()
}

#[test]
fn plain_accepts_only_the_correct_password() {
    with_random("plain", 3_000, |random| {
        let (user, password) = (random_text(random, 9), random_text(random, 300));
        let message = PlainMessage::new(&user, password.as_str().into());
        let parsed = match PlainMessage::parse(&message.to_bytes()) {
            Ok(parsed) => parsed,
            Err(error) => {
                let missing =
                    if user.is_empty() { PlainError::NoUser } else { PlainError::NoPassword };
                assert_eq!(error, missing);
                return assert!(user.is_empty() || password.is_empty());
            }
        };
        assert_eq!(parsed, message);
        let stored = maybe_mutate(&password, random);
        assert_eq!(parsed.check(Some(&stored.as_str().into())).is_ok(), stored == password);
        assert_eq!(parsed.check(None), Err(PlainError::Credentials));
    });
}

/// The passwords contain no NUL bytes, because HMAC treats `x` and `x\0` as the same key.
#[test]
fn scram_accepts_only_the_correct_password() {
    let decoy = ScramDecoy::new(b"of all brokers", 4_096);
    with_random("scram", 150, |random| {
        let mechanism = *random.choose(&ScramMechanism::ALL);
        let (user, password) = (random_text(random, 9), random_text(random, 90));
        let stored = maybe_mutate(&password, random);
        let salt_len = 1 + random.index(40);
        let (salt, is_token) = (random.bytes(salt_len), random.once_in(2));
        let nonces = [(); 2].map(|()| std::array::from_fn(|_| random.bytes(1)[0]));
        let (message, client) =
            ScramClient::start(mechanism, &user, password.as_str().into(), is_token, &nonces[0]);
        let server = ScramServer::start(mechanism, &message);
        if user.is_empty() {
            return assert!(matches!(server, Err(ScramError::Malformed { .. })));
        }
        let server = server.unwrap();
        assert_eq!((server.user(), server.is_by_token()), (user.as_str(), is_token));
        let credential = ScramCredential::new(mechanism, stored.as_bytes(), &salt, 4_096);
        let credential = Some(credential).filter(|_| !random.once_in(9));
        let is_valid = credential.is_some() && stored == password;
        let (challenge, server) = server.challenge(credential, &decoy, &nonces[1]).unwrap();
        let (proof, client) = client.answer(&challenge).unwrap();
        let result = server.finish(&proof).and_then(|response| client.verify(&response));
        assert_eq!(result, if is_valid { Ok(()) } else { Err(ScramError::Credentials) });
    });
}

#[test]
fn oauth_messages_round_trip_with_extensions() {
    with_random("oauth_messages", 3_000, |random| {
        let name = |random: &mut Random| format!("x{}", ["", "a", "Bc"][random.index(3)]);
        let value =
            |random: &mut Random| random_text(random, 9).replace(|c| !matches!(c, '\t'..='~'), "=");
        let extensions: BTreeMap<_, _> =
            (0..random.below(4)).map(|_| (name(random), format!("{} ", value(random)))).collect();
        let token = ["a.b-c_d.e~f+g/h", "x==", "."][random.index(3)];
        let mut message = OAuthMessage::new(token.into(), extensions).unwrap();
        message.acts_as = random_text(random, 9).replace('\u{1}', ",");
        assert_eq!(OAuthMessage::parse(&message.to_bytes()), Ok(message));
    });
}

/// Quotes and escapes a string for JAAS.
fn quoted(text: &str) -> String {
    let text = text.replace('\\', r"\\").replace('"', "\\\"");
    format!("\"{}\"", text.replace('\n', r"\n").replace('\r', r"\r"))
}

#[test]
fn login_modules_round_trip_any_name_and_value() {
    with_random("login_modules", 3_000, |random| {
        let written: Vec<(String, BTreeMap<String, String>)> = (0..=random.below(2))
            .map(|_| {
                let class = random_text(random, 9);
                let options =
                    (0..random.below(5)).map(|_| (random_text(random, 5), random_text(random, 20)));
                (class, options.collect())
            })
            .collect();
        let mut config = String::new();
        for (class, options) in &written {
            let separator = *random.choose(&[" ", "\r\n\t", "/* \" ; */", "// ' =\n"]);
            config += &format!("{}{separator}Required", quoted(class));
            for (name, value) in options {
                config += &format!("{separator}{}={separator}{}", quoted(name), quoted(value));
            }
            config.push(';');
        }
        let parsed = JaasModule::parse_all(&config).unwrap_or_else(|e| panic!("{e}: {config}"));
        let parsed = parsed.iter().map(|module| {
            let options = module.options();
            let options = options.map(|(name, value)| (name.to_owned(), value.expose().to_owned()));
            (module.class.clone(), options.collect())
        });
        assert_eq!(parsed.collect::<Vec<_>>(), written, "{config}");
    });
}

#[test]
fn unsecured_tokens_round_trip_any_user() {
    let now = WallTime::from_millis(1_700_000_000_000);
    with_random("unsecured", 1_000, |random| {
        let user = random_text(random, 9);
        let config = format!("a.B required unsecuredLoginStringClaim_sub={};", quoted(&user));
        let module = JaasModule::parse_all(&config).unwrap().remove(0);
        let token = unsecured_token(&module, now).unwrap();
        match UnsecuredTokens::default().check(token.expose(), now) {
            Ok(token) => assert_eq!(token.user, user),
            Err(error) => assert!(user.trim().is_empty(), "{error}: {user:?}"),
        }
    });
}

#[test]
fn principals_and_rules_preserve_any_name() {
    with_random("principals", 1_000, |random| {
        let names: Vec<String> = (0..=random.below(3)).map(|_| random_text(random, 9)).collect();
        let written: Vec<Principal> = names.iter().map(|name| Principal::user(name)).collect();
        for (principal, name) in written.iter().zip(&names) {
            let parsed: Principal = principal.as_str().parse().unwrap();
            assert_eq!((&parsed, parsed.kind(), parsed.name()), (principal, "User", name.as_str()));
        }
        if names.iter().all(|name| !name.contains(';') && name.trim() == name) {
            let list: Vec<&str> = written.iter().map(Principal::as_str).collect();
            assert_eq!(Principal::parse_list(&list.join(" ; ")), Ok(written));
        }
        // A rule that maps one name to another.
        let (from, to) = (format!("CN={}", names[0]), random_text(random, 9));
        let pattern = regex::escape(&from).replace('/', r"\/");
        let replacement: String = to.chars().flat_map(|ch| ['\\', ch]).collect();
        let rules = format!("RULE:{pattern}/{replacement}/,DEFAULT");
        let rules = TlsNameRules::parse(&rules).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(rules.apply(&from), Ok(to), "{rules:?}");
        let other = format!("{from}x");
        assert_eq!(rules.apply(&other), Ok(other));
    });
}

#[test]
fn acl_keywords_and_codes_round_trip() {
    fn check<T: Copy + PartialEq + std::fmt::Debug + std::str::FromStr>(
        all: &[(T, &str, &str)],
        random: &mut Random,
    ) {
        for &(value, name, title) in all {
            for spelling in [name, title] {
                let change = |ch: char| match random.below(3) {
                    0 => ch.to_ascii_lowercase().to_string(),
                    1 => format!("_{ch}"),
                    _ => ch.to_ascii_uppercase().to_string(),
                };
                let spelling: String = spelling.chars().map(change).collect();
                assert_eq!(spelling.parse().ok(), Some(value), "{spelling}");
            }
        }
    }
    with_random("words", 100, |random| {
        check(
            &ResourceType::ALL.iter().map(|&t| (t, t.name(), t.title())).collect::<Vec<_>>(),
            random,
        );
        check(
            &PatternType::ALL.iter().map(|&t| (t, t.name(), t.title())).collect::<Vec<_>>(),
            random,
        );
        check(
            &Operation::ALL.iter().map(|&t| (t, t.name(), t.title())).collect::<Vec<_>>(),
            random,
        );
        check(
            &Permission::ALL.iter().map(|&t| (t, t.name(), t.title())).collect::<Vec<_>>(),
            random,
        );
        let address: [u8; 16] = std::array::from_fn(|_| random.bytes(1)[0] & random.bytes(1)[0]);
        let address =
            if random.once_in(2) { address.into() } else { IpAddr::from([127, 0, 0, address[0]]) };
        assert_eq!(host_name(address).parse(), Ok(address));
    });
    for code in i8::MIN..=i8::MAX {
        assert!(
            PatternFilter::from_code(code).is_ok_and(|value| value.code() == code)
                == (1..=4).contains(&code)
        );
        for parsed in [
            ResourceType::from_code(code).map(ResourceType::code),
            Operation::from_code(code).map(Operation::code),
            Permission::from_code(code).map(Permission::code),
        ] {
            assert!(parsed.is_err() || parsed == Ok(code));
        }
    }
}
