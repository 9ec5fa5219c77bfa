//! Reads login modules from the JAAS file named in `KAFKA_OPTS`:
//! `-Djava.security.auth.login.config=/etc/kafka/kafka_server_jaas.conf`.
//!
//! The `KafkaServer` section applies to all listeners, and `NAME.KafkaServer` to listener NAME. Their modules become
//! `listener.name.NAME.MECHANISM.sasl.jaas.config` settings, unless that key is already set. The command-line
//! tools use the `KafkaClient` section.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::Chars;

use crate::{java_options::SystemProperties, provider::Lookup, settings::RawConfigs};

const CLIENT_SECTION: &str = "KafkaClient";
const SERVER_SECTION: &str = "KafkaServer";

/// A key, its value, and the line number where its section starts.
pub(crate) type JaasSetting = (String, String, usize);

/// Returns the first module in the `KafkaClient` section that supports `mechanism`.
pub(crate) fn find_client_login_module(
    path: &str,
    java: &SystemProperties,
    lookup: &dyn Lookup,
    mechanism: &str,
) -> Result<String, String> {
    let sections = parse_sections(&lookup.file(path)?, java)?;
    let mut modules =
        sections.into_iter().filter(|it| it.name == CLIENT_SECTION).flat_map(|it| it.modules);
    let found = modules
        .find(|it| supported_mechanisms(it).iter().any(|it| it.eq_ignore_ascii_case(mechanism)));
    found.ok_or_else(|| {
        format!("the section {CLIENT_SECTION} is missing, or has no login module for {mechanism}")
    })
}

/// Derives `sasl.jaas.config` settings from a JAAS file, for the listeners that have none.
///
/// # Errors
/// Fails if the file is unreadable or malformed. The message never includes values from the file.
pub(crate) fn derive_jaas_settings(
    path: &str,
    java: &SystemProperties,
    lookup: &dyn Lookup,
    texts: &RawConfigs,
) -> Result<Vec<JaasSetting>, String> {
    let sections = parse_sections(&lookup.file(path)?, java)?;

    let mut found = Vec::new();
    for listener in listener_names(texts) {
        let listener_section = format!("{listener}.{SERVER_SECTION}");
        let find_section = |name: &str| sections.iter().find(|section| section.name == name);
        let Some(section) =
            find_section(&listener_section).or_else(|| find_section(SERVER_SECTION))
        else {
            continue;
        };

        add_listener_settings(&listener, section, texts, &mut found);
    }

    Ok(found)
}

/// The distinct names, in lower case, of the local, controller and inter-broker listeners.
fn listener_names(texts: &RawConfigs) -> Vec<String> {
    let get = |key: &str| texts.get(key).map(String::as_str).unwrap_or_default();
    let local = get("listeners").split(',').filter_map(|entry| Some(entry.split_once("://")?.0));
    let controller = get("controller.listener.names").split(',');
    let all = local.chain(controller).chain([get("inter.broker.listener.name")]);

    let mut seen = BTreeSet::new();
    let mut names = Vec::new();
    for name in all.map(|name| name.trim().to_lowercase()) {
        if !name.is_empty() && seen.insert(name.clone()) {
            names.push(name);
        }
    }
    names
}

/// Adds a setting for each mechanism that the modules of `section` support, unless `texts` already has its key.
fn add_listener_settings(
    listener: &str,
    section: &Section,
    texts: &RawConfigs,
    found: &mut Vec<JaasSetting>,
) {
    // Custom login modules are unsupported and must not be silently ignored. Their mechanism is unknown, so assign
    // the first custom module to every mechanism; any SASL listener then rejects it.
    let custom = section.modules.iter().find(|module| supported_mechanisms(module).is_empty());
    let custom = custom.map(|module| (module, &ALL_MECHANISMS[..]));
    let modules = section.modules.iter().map(|module| (module, supported_mechanisms(module)));
    for (module, mechanisms) in modules.chain(custom) {
        for mechanism in mechanisms {
            let key = &format!("listener.name.{listener}.{mechanism}.sasl.jaas.config");
            if texts.contains_key(key) {
                continue;
            }
            // As in Kafka, the users of all PlainLoginModules are combined.
            match found.iter_mut().find(|(other, ..)| other == key) {
                Some((_, modules, _)) => modules.extend([" ", module]),
                None => found.push((key.clone(), module.clone(), section.line)),
            }
        }
    }
}

const ALL_MECHANISMS: [&str; 5] =
    ["plain", "scram-sha-256", "scram-sha-512", "oauthbearer", "gssapi"];

/// The mechanisms that a module supports, in lower case.
fn supported_mechanisms(module: &str) -> &'static [&'static str] {
    let class = module.split_whitespace().next().unwrap_or_default();
    match class.rsplit('.').next().unwrap_or_default() {
        "PlainLoginModule" => &["plain"],
        "ScramLoginModule" => &["scram-sha-256", "scram-sha-512"],
        "OAuthBearerLoginModule" => &["oauthbearer"],
        "Krb5LoginModule" => &["gssapi"],
        _ => &[],
    }
}

struct Section {
    name: String,
    /// The 1-based line number where the section starts.
    line: usize,
    /// The login modules, each with the trailing semicolon that `sasl.jaas.config` requires.
    modules: Vec<String>,
}

/// Parses a file into JAAS sections, `name { module; module; };`, honoring Java's comments and quoting. Errors report
/// line numbers but no names: if a quote is missing, a name may be part of a password.
fn parse_sections(text: &str, java: &SystemProperties) -> Result<Vec<Section>, String> {
    let mut sections = Vec::new();
    let mut names = BTreeSet::new();
    let mut current: Option<Section> = None;
    // The text of the section name or login module that is being read.
    let mut pending = String::new();
    let mut line: usize = 1;
    let mut rest = text.trim_start_matches('\u{feff}').chars().peekable();

    while let Some(char) = rest.next() {
        let ends_line = char == '\n' || (char == '\r' && rest.peek() != Some(&'\n'));
        line += usize::from(ends_line);

        match (char, &mut current) {
            ('/', _) if rest.next_if_eq(&'*').is_some() => {
                skip_block_comment(&mut rest, &mut line);
                pending.push(' ');
            }
            // In Java, a single slash starts a line comment.
            ('/', _) => while rest.next_if(|next| !['\n', '\r'].contains(next)).is_some() {},
            ('"' | '\'', _) => {
                let mut contents = read_quoted(&mut rest, char, &mut line);
                // Only option values may refer to system properties.
                if pending.trim_end().ends_with('=') {
                    contents = java.expand(&contents).ok_or_else(|| {
                        format!("line {line} refers to a system property that is empty or not set: add -DNAME=VALUE to KAFKA_OPTS")
                    })?;
                }
                pending.push(char);
                pending.push_str(&contents);
                pending.push(char);
            }
            ('{', None) => {
                let name = parse_section_name(&std::mem::take(&mut pending), line)?;
                if !names.insert(name.clone()) {
                    return Err(format!("line {line}: an earlier section has the same name"));
                }
                current = Some(Section { name, line, modules: Vec::new() });
            }
            (';', Some(section)) => {
                section.modules.push(format!("{};", std::mem::take(&mut pending).trim()));
            }
            ('}', Some(_)) if !pending.trim().is_empty() => {
                return Err(format!("line {line}: a login module does not end with a semicolon"));
            }
            ('}', Some(_)) => {
                sections.extend(current.take());
                pending.clear();
            }
            // The semicolon after a section.
            (';', None) if pending.trim().is_empty() => pending.clear(),
            (';' | '}', None) => return Err(format!("line {line}: text outside a section")),
            _ => pending.push(if char.is_whitespace() { ' ' } else { char }),
        }
    }

    match current {
        Some(section) => {
            Err(format!("the section starting at line {} has no closing brace", section.line))
        }
        None if pending.trim().is_empty() => Ok(sections),
        None => Err(format!("line {line}: text outside a section")),
    }
}

/// Parses the text before a section's opening brace. A name may contain spaces only if it is quoted.
fn parse_section_name(text: &str, line: usize) -> Result<String, String> {
    let text = text.trim();
    let name = text.trim_matches(['"', '\'']);
    let is_quoted = name != text;
    if name.contains(' ') && !is_quoted {
        return Err(format!("line {line}: unexpected text before the section's name"));
    }
    Ok(name.to_owned())
}

/// Skips the rest of a `/* */` comment.
fn skip_block_comment(rest: &mut Peekable<Chars<'_>>, line: &mut usize) {
    let mut previous = ' ';
    for next in rest {
        *line += usize::from(next == '\n');
        if (previous, next) == ('*', '/') {
            break;
        }
        previous = next;
    }
}

/// Reads a quoted string up to the closing quote or, as in Java, the end of the line. Preserves escapes.
fn read_quoted(rest: &mut Peekable<Chars<'_>>, quote: char, line: &mut usize) -> String {
    let mut contents = String::new();
    while let Some(next) = rest.next_if(|next| !['\n', '\r'].contains(next)) {
        if next == quote {
            break;
        }
        let escaped = rest.next_if(|_| next == '\\');
        // Drop the backslash before `$`, `{` and `}`: Java unescapes a value before it expands properties.
        contents.extend((!matches!(escaped, Some('$' | '{' | '}'))).then_some(next));
        contents.extend(escaped);
        *line += usize::from(escaped == Some('\n'));
    }
    contents
}

#[cfg(test)]
mod tests {
    use ottla_testkit::{CountingAllocator, Random, ReplayHint, case_count, seed};

    use super::*;

    #[global_allocator]
    static MEMORY: CountingAllocator = CountingAllocator;

    const FILE: &str = "// Written by hand\r\nKafkaServer {\r\n  \
        org.apache.kafka.common.security.plain.PlainLoginModule required\r\n    username=\"admin\" /* no { here; */\r\n    \
        password=\"a;}//b\"\r\n    user_ada=\"x\";\r\n  \
        org.apache.kafka.common.security.scram.ScramLoginModule required;\r\n};\r\n\
        inner.KafkaServer { com.sun.security.auth.module.Krb5LoginModule required keyTab=\"/k\"; };\r\n\
        KafkaClient { x.PlainLoginModule required username=\"c\"; };";

    struct SingleFileLookup<'a>(&'a str);

    impl Lookup for SingleFileLookup<'_> {
        fn env(&self, _: &str) -> Option<String> {
            None
        }

        fn file(&self, path: &str) -> Result<String, String> {
            assert_eq!(path, "/j.conf");
            Ok(self.0.to_owned())
        }
    }

    fn read_settings(
        file: &'static str,
        texts: &[(&str, &str)],
    ) -> Result<Vec<JaasSetting>, String> {
        let texts = texts.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned()));
        derive_jaas_settings(
            "/j.conf",
            &empty_system_properties(),
            &SingleFileLookup(file),
            &texts.collect(),
        )
    }

    #[test]
    fn line_endings_do_not_change_the_settings() {
        let read = |ending| {
            read_settings(FILE.replace("\r\n", ending).leak(), &[("listeners", "OUT://:1")])
        };

        assert!(!read("\n").unwrap().is_empty());
        assert_eq!(read("\r"), read("\n"));
    }

    #[test]
    fn each_listener_gets_the_modules_of_its_section() {
        let listeners = ("listeners", "OUT://:1, INNER://:2");
        let parsed = read_settings(FILE, &[listeners]).unwrap();
        let keys: Vec<&str> = parsed.iter().map(|(key, ..)| key.as_str()).collect();
        assert_eq!(
            keys,
            [
                "listener.name.out.plain.sasl.jaas.config",
                "listener.name.out.scram-sha-256.sasl.jaas.config",
                "listener.name.out.scram-sha-512.sasl.jaas.config",
                "listener.name.inner.gssapi.sasl.jaas.config",
            ]
        );
        let plain = &parsed[0];
        assert!(plain.1.contains("password=\"a;}//b\" ") && plain.1.ends_with(';'), "{plain:?}");
        assert_eq!((plain.2, parsed[3].2), (2, 9));
        let set = ("listener.name.out.plain.sasl.jaas.config", "own");
        assert_eq!(read_settings(FILE, &[listeners, set]).unwrap().len(), 3);
        // Kafka ignores the key without a mechanism prefix on the server side.
        assert_eq!(read_settings(FILE, &[listeners, ("sasl.jaas.config", "own")]).unwrap(), parsed);
        for quoted in [
            "'out.KafkaServer' { a.PlainLoginModule; };",
            "\"out.KafkaServer\" { a.PlainLoginModule; };",
        ] {
            assert_eq!(read_settings(quoted, &[listeners]).unwrap()[0].0, plain.0, "{quoted}");
        }
    }

    #[test]
    fn syntax_errors_report_the_line_number() {
        let error = |file| read_settings(file, &[("listeners", "A://:1")]).unwrap_err();
        assert_eq!(
            error("\nKafkaServer { a required;"),
            "the section starting at line 2 has no closing brace"
        );
        assert_eq!(
            error("KafkaServer { a required p=\"secret\" };"),
            "line 1: a login module does not end with a semicolon"
        );
        for stray in ["A { a; };\nB b required; };", "A { a; };\n};", "A { a; };\nB"] {
            assert_eq!(error(stray), "line 2: text outside a section");
        }
        assert_eq!(error("# note\nA { a; };"), "line 2: unexpected text before the section's name");
        assert_eq!(error("A { a; };\nA { b; };"), "line 2: an earlier section has the same name");
        assert!(read_settings("", &[]).unwrap().is_empty());
    }

    /// The modules of the only section.
    fn modules(text: &str) -> Vec<String> {
        parse_sections(&format!("KafkaServer {{ {text} }};"), &empty_system_properties())
            .unwrap()
            .remove(0)
            .modules
    }

    #[test]
    fn quotes_and_comments_end_as_in_java() {
        assert_eq!(modules("a required b='x;y' c=\"1;\n;"), ["a required b='x;y' c=\"1;\";"]);
        assert_eq!(modules("a/* ; */required/ ; }\n;"), ["a required;"]);
        assert_eq!(modules("/*/ b required; */ a required;"), ["a required;"]);
        let error =
            parse_sections("A { a b=\"\\\n\"; c }", &empty_system_properties()).err().unwrap();
        assert_eq!(error, "line 2: a login module does not end with a semicolon");
    }

    /// Runs `check` repeatedly with a seeded, reproducible random generator.
    fn with_random(test: &str, check: impl Fn(&mut Random)) {
        let seed = seed(7);
        let command = format!("OTTLA_SEED={seed} cargo test -p ottla-config --lib {test}");
        let _replay = ReplayHint::new(command);
        let mut random = Random::new(seed);
        for _ in 0..case_count(3_000) {
            check(&mut random);
        }
    }

    #[test]
    fn arbitrary_module_values_are_preserved() {
        const CHARS: [char; 16] =
            ['a', ' ', '"', '\'', '\\', ',', '=', ';', '/', '*', '{', '}', '#', '\n', '\t', 'ü'];
        const SEPARATORS: [&str; 5] = [" ", "\n", "\t", "/* \" ; } */", "// ' ; }\n"];
        with_random("arbitrary_module_values", |random| {
            let (mut text, mut expected) = (String::new(), Vec::new());
            for _ in 0..random.below(4) {
                let mut module = "a.PlainLoginModule required".to_owned();
                text.push_str(&module);
                for _ in 0..random.below(4) {
                    let value = (0..random.below(20)).map(|_| *random.choose(&CHARS));
                    let value = value.collect::<String>().replace('\\', r"\\").replace('"', "\\\"");
                    let option = format!("b=\"{}\"", value.replace('\n', r"\n"));
                    text.push_str(&format!("{}{option}", random.choose(&SEPARATORS)));
                    module.push_str(&format!(" {option}"));
                }
                text.push(';');
                expected.push(format!("{module};"));
            }
            assert_eq!(modules(&text), expected, "{text}");
        });
    }

    #[test]
    fn corrupt_file_never_leaks_password() {
        let text = FILE.replace("a;}//b", "hunter2;}hunter2{//b").replace("\"x\"", "\"hunter2\"");
        let listeners = ("listeners".to_owned(), "OUT://:1, INNER://:2".to_owned());
        let texts = [listeners].into_iter().collect();
        with_random("corrupt_file", |random| {
            let mut bytes = text.clone().into_bytes();
            for _ in 0..=random.below(4) {
                let at = random.index(bytes.len());
                match random.below(6) {
                    0..=2 => bytes[at] = *random.choose(b"\"'\\;{}/*=\n\r \xff"),
                    3 if bytes.len() > 1 => drop(bytes.remove(at)),
                    3 | 4 => bytes.insert(at, bytes[at]),
                    _ => bytes.truncate(at + 1),
                }
            }
            let file = String::from_utf8_lossy(&bytes).into_owned();
            match derive_jaas_settings(
                "/j.conf",
                &empty_system_properties(),
                &SingleFileLookup(&file),
                &texts,
            ) {
                Ok(found) => {
                    assert!(found.iter().all(|(key, ..)| key.ends_with(".sasl.jaas.config")));
                }
                Err(error) => assert!(!error.contains("hunter2"), "{error}"),
            }
        });
    }

    #[test]
    fn memory_use_is_linear_in_file_size() {
        let texts = [("listeners".to_owned(), "A://:1,B://:2".to_owned())].into_iter().collect();
        for piece in ["a;", "x.PlainLoginModule a=\"b\\\"\";", "/**/", "\"\n"] {
            let file = format!("KafkaServer {{ {} ;}};", piece.repeat(10_000));
            let (found, usage) = CountingAllocator::measure(|| {
                derive_jaas_settings(
                    "/j.conf",
                    &empty_system_properties(),
                    &SingleFileLookup(&file),
                    &texts,
                )
            });
            assert!(found.is_ok_and(|found| found.len() <= 2 * ALL_MECHANISMS.len()), "{piece}");
            assert!(usage.peak < 40 * file.len(), "{piece}: {usage:?} for {} bytes", file.len());
        }
    }

    #[test]
    fn modules_for_the_same_mechanism_are_combined() {
        let file = "KafkaServer { a.PlainLoginModule required user_a=x; a.PlainLoginModule required user_b=y; };";
        let parsed =
            read_settings(file, &[("listeners", "A://:1"), ("inter.broker.listener.name", "A")])
                .unwrap();
        assert_eq!(
            parsed[0].1,
            "a.PlainLoginModule required user_a=x; a.PlainLoginModule required user_b=y;"
        );
    }

    #[test]
    fn unresolved_property_reference_is_an_error() {
        for value in [r#""${word}""#, r"'\${word}'"] {
            let error = parse_sections(
                &format!("\nA {{ a required p = {value}; }};"),
                &empty_system_properties(),
            )
            .err()
            .unwrap();
            assert!(error.starts_with("line 2 refers to a system property"), "{error}");
        }
    }

    fn empty_system_properties() -> SystemProperties {
        SystemProperties::default()
    }
}
