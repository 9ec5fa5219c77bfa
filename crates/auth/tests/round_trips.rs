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
use shared::text;

fn with_random(test: &str, own: u64, check: impl Fn(&mut Random)) {
    shared::with_random("round_trips", test, own, check);
}

/// Returns `text`, possibly with one character inserted or removed.
fn maybe_other(text: &str, random: &mut Random) -> String {
    let mut letters: Vec<char> = text.chars().collect();
    let at = random.index(letters.len() + 1);
    match random.below(4) {
        0 => letters.insert(at, *random.choose(&['x', ' ', '=', ','])),
        1 if at < letters.len() => drop(letters.remove(at)),
        _ => {}
    }
    letters.into_iter().collect()
}

#[test]
fn plain_takes_the_right_password_alone() {
    with_random("plain", 3_000, |random| {
        let (user, password) = (text(random, 9), text(random, 300));
        let message = PlainMessage::new(&user, password.as_str().into());
        let read = match PlainMessage::parse(&message.to_bytes()) {
            Ok(read) => read,
            Err(error) => {
                let missing =
                    if user.is_empty() { PlainError::NoUser } else { PlainError::NoPassword };
                assert_eq!(error, missing);
                return assert!(user.is_empty() || password.is_empty());
            }
        };
        assert_eq!(read, message);
        let known = maybe_other(&password, random);
        assert_eq!(read.check(Some(&known.as_str().into())).is_ok(), known == password);
        assert_eq!(read.check(None), Err(PlainError::Credentials));
    });
}

/// The passwords contain no NUL bytes, because HMAC treats `x` and `x\0` as the same key.
#[test]
fn scram_takes_the_right_password_alone() {
    let decoy = ScramDecoy::new(b"of all brokers", 4_096);
    with_random("scram", 150, |random| {
        let mechanism = *random.choose(&ScramMechanism::ALL);
        let (user, password) = (text(random, 9), text(random, 90));
        let known = maybe_other(&password, random);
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
        let credential = ScramCredential::new(mechanism, known.as_bytes(), &salt, 4_096);
        let credential = Some(credential).filter(|_| !random.once_in(9));
        let is_right = credential.is_some() && known == password;
        let (challenge, server) = server.challenge(credential, &decoy, &nonces[1]).unwrap();
        let (proof, client) = client.answer(&challenge).unwrap();
        let result = server.finish(&proof).and_then(|answer| client.verify(&answer));
        assert_eq!(result, if is_right { Ok(()) } else { Err(ScramError::Credentials) });
    });
}

#[test]
fn tokens_arrive_with_their_extensions() {
    with_random("tokens_arrive", 3_000, |random| {
        let name = |random: &mut Random| format!("x{}", ["", "a", "Bc"][random.index(3)]);
        let value =
            |random: &mut Random| text(random, 9).replace(|c| !matches!(c, '\t'..='~'), "=");
        let extensions: BTreeMap<_, _> =
            (0..random.below(4)).map(|_| (name(random), format!("{} ", value(random)))).collect();
        let token = ["a.b-c_d.e~f+g/h", "x==", "."][random.index(3)];
        let mut message = OAuthMessage::new(token.into(), extensions).unwrap();
        message.acts_as = text(random, 9).replace('\u{1}', ",");
        assert_eq!(OAuthMessage::parse(&message.to_bytes()), Ok(message));
    });
}

/// Quotes and escapes a string for JAAS.
fn quoted(text: &str) -> String {
    let text = text.replace('\\', r"\\").replace('"', "\\\"");
    format!("\"{}\"", text.replace('\n', r"\n").replace('\r', r"\r"))
}

#[test]
fn login_modules_keep_any_name_and_value() {
    with_random("login_modules", 3_000, |random| {
        let written: Vec<(String, BTreeMap<String, String>)> = (0..=random.below(2))
            .map(|_| {
                let class = text(random, 9);
                let options = (0..random.below(5)).map(|_| (text(random, 5), text(random, 20)));
                (class, options.collect())
            })
            .collect();
        let mut config = String::new();
        for (class, options) in &written {
            let between = *random.choose(&[" ", "\r\n\t", "/* \" ; */", "// ' =\n"]);
            config += &format!("{}{between}Required", quoted(class));
            for (name, value) in options {
                config += &format!("{between}{}={between}{}", quoted(name), quoted(value));
            }
            config.push(';');
        }
        let read = JaasModule::parse_all(&config).unwrap_or_else(|e| panic!("{e}: {config}"));
        let read = read.iter().map(|module| {
            let options = module.options();
            let options = options.map(|(name, value)| (name.to_owned(), value.expose().to_owned()));
            (module.class.clone(), options.collect())
        });
        assert_eq!(read.collect::<Vec<_>>(), written, "{config}");
    });
}

#[test]
fn unsecured_tokens_name_any_user() {
    let now = WallTime::from_millis(1_700_000_000_000);
    with_random("unsecured", 1_000, |random| {
        let user = text(random, 9);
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
fn principals_and_rules_keep_any_name() {
    with_random("principals", 1_000, |random| {
        let names: Vec<String> = (0..=random.below(3)).map(|_| text(random, 9)).collect();
        let written: Vec<Principal> = names.iter().map(|name| Principal::user(name)).collect();
        for (principal, name) in written.iter().zip(&names) {
            let read: Principal = principal.as_str().parse().unwrap();
            assert_eq!((&read, read.kind(), read.name()), (principal, "User", name.as_str()));
        }
        if names.iter().all(|name| !name.contains(';') && name.trim() == name) {
            let list: Vec<&str> = written.iter().map(Principal::as_str).collect();
            assert_eq!(Principal::parse_list(&list.join(" ; ")), Ok(written));
        }
        // A rule that maps one name to another.
        let (from, to) = (format!("CN={}", names[0]), text(random, 9));
        let pattern = regex::escape(&from).replace('/', r"\/");
        let replacement: String = to.chars().flat_map(|letter| ['\\', letter]).collect();
        let rules = format!("RULE:{pattern}/{replacement}/,DEFAULT");
        let rules = TlsNameRules::parse(&rules).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(rules.apply(&from), Ok(to), "{rules:?}");
        let other = format!("{from}x");
        assert_eq!(rules.apply(&other), Ok(other));
    });
}

#[test]
fn words_of_acls_are_read_as_they_are_written() {
    fn check<T: Copy + PartialEq + std::fmt::Debug + std::str::FromStr>(
        all: &[(T, &str, &str)],
        random: &mut Random,
    ) {
        for &(one, name, title) in all {
            for word in [name, title] {
                let change = |letter: char| match random.below(3) {
                    0 => letter.to_ascii_lowercase().to_string(),
                    1 => format!("_{letter}"),
                    _ => letter.to_ascii_uppercase().to_string(),
                };
                let word: String = word.chars().map(change).collect();
                assert_eq!(word.parse().ok(), Some(one), "{word}");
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
            PatternFilter::from_code(code).is_ok_and(|one| one.code() == code)
                == (1..=4).contains(&code)
        );
        for read in [
            ResourceType::from_code(code).map(ResourceType::code),
            Operation::from_code(code).map(Operation::code),
            Permission::from_code(code).map(Permission::code),
        ] {
            assert!(read.is_err() || read == Ok(code));
        }
    }
}
