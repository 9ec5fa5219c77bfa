//! Parses login modules in the syntax of `sasl.jaas.config`.
//!
//! `org.apache.kafka.common.security.plain.PlainLoginModule required username="alice" password="secret";`
//!
//! Each mechanism interprets its module's options. JAAS files, which wrap modules in named sections with braces, are
//! not parsed here.

mod token;

use std::collections::BTreeMap;
use std::fmt;

use ottla_types::Secret;

use token::{Token, Tokens};

/// A JAAS syntax error. Messages identify modules and options by position, never by name: after a stray quote, part of
/// a password may be parsed as a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JaasError {
    /// The configuration contains no login module.
    #[error("no login module specified: expected `module required option=\"value\";`")]
    Empty,
    /// The module name is not followed by a control flag.
    #[error(
        "the name of login module {module} must be followed by `required`, `requisite`, `sufficient` or `optional`"
    )]
    Flag {
        /// The 1-based position of the module.
        module: usize,
    },
    /// An option's value is missing or malformed.
    #[error(
        "option {option} of login module {module} has no value: use `name=\"value\"`; quote any value that is \
         not a single word, and escape quotes inside it with a backslash"
    )]
    Value {
        /// The 1-based position of the module.
        module: usize,
        /// The 1-based position of the option within the module.
        option: usize,
    },
    /// An unexpected token appears in place of an option name.
    #[error(
        "expected a semicolon or the name of option {option} of login module {module}: quote any name that is \
         not a single word"
    )]
    Name {
        /// The 1-based position of the module.
        module: usize,
        /// The 1-based position of the option within the module.
        option: usize,
    },
    /// The last module is not terminated by a semicolon.
    #[error("login module {module} does not end with a semicolon")]
    End {
        /// The 1-based position of the module.
        module: usize,
    },
}

/// A login module with its options.
#[derive(Clone, PartialEq, Eq)]
pub struct JaasModule {
    /// The Java class name.
    pub class: String,
    options: BTreeMap<String, Secret>,
}

/// Prints option names but hides their values.
impl fmt::Debug for JaasModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { class, options } = self;
        f.debug_struct("JaasModule").field("class", class).field("options", options).finish()
    }
}

impl JaasModule {
    /// Parses all login modules in `text`.
    ///
    /// # Errors
    ///
    /// Fails if there is no module or a module is malformed.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, JaasError> {
        let mut tokens = Tokens::new(text);
        let mut modules = Vec::new();
        while let Some(first) = tokens.next() {
            let Token::Text(class) = first else { return Err(JaasError::Empty) };
            modules.push(Self::parse(class, modules.len().saturating_add(1), &mut tokens)?);
        }
        if modules.is_empty() { Err(JaasError::Empty) } else { Ok(modules) }
    }

    /// Parses the control flag and options after the class name. `module` is the position reported in errors.
    fn parse(class: String, module: usize, tokens: &mut Tokens<'_>) -> Result<Self, JaasError> {
        const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];
        let is_flag = |text: &str| FLAGS.iter().any(|flag| flag.eq_ignore_ascii_case(text));
        if !matches!(tokens.next(), Some(Token::Text(flag)) if is_flag(&flag)) {
            return Err(JaasError::Flag { module });
        }

        let mut options = BTreeMap::new();
        for option in 1.. {
            let name = match tokens.next() {
                None => break,
                Some(Token::Symbol(';')) => return Ok(Self { class, options }),
                Some(Token::Text(name)) => name,
                Some(Token::Symbol(_) | Token::Number) => {
                    return Err(JaasError::Name { module, option });
                }
            };

            let (Some(Token::Symbol('=')), Some(Token::Text(value))) =
                (tokens.next(), tokens.next())
            else {
                return Err(JaasError::Value { module, option });
            };
            options.insert(name, value.into());
        }

        Err(JaasError::End { module })
    }

    /// The value of an option.
    pub fn option(&self, name: &str) -> Option<&Secret> {
        self.options.get(name)
    }

    /// Names and values of all options.
    pub fn options(&self) -> impl Iterator<Item = (&str, &Secret)> {
        self.options.iter().map(|(name, value)| (name.as_str(), value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats the parsed modules and their options, or the error.
    fn parse_to_string(text: &str) -> String {
        let modules = match JaasModule::parse_all(text) {
            Ok(modules) => modules,
            Err(error) => return error.to_string(),
        };
        let modules = modules.iter().map(|module| {
            let options =
                module.options().map(|(name, value)| format!(" {name}={}", value.expose()));
            format!("{}{}", module.class, options.collect::<String>())
        });
        modules.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn modules_are_parsed_as_in_kafka() {
        // Inputs and how Kafka 4.3.1 parses them.
        for (text, expected) in [
            (
                r#"a.Plain required username="alice" password="a\"b\\c" user_b='x y';"#,
                r#"a.Plain password=a"b\c user_b=x y username=alice"#,
            ),
            ("a.B REQUIRED;", "a.B"),
            (r#"a.B required a="1"; c.D optional b="2";"#, "a.B a=1; c.D b=2"),
            ("a.B required a=true b=\"\" c=abc-d_e$f.g;", "a.B a=true b= c=abc-d_e$f.g"),
            ("/* note */ a.B // more\n required a=\"//no\";", "a.B a=//no"),
            (r#"a.B required a="\101\u0041\t\q";"#, "a.B a=Au0041\tq"),
            (r#"a.B required a="\1012\8\400";"#, "a.B a=A28 0"),
            ("a.B required a=\"unclosed;\n b=\"x\";", "a.B a=unclosed; b=x"),
            (r#"a.B required a = "1" a="2";"#, "a.B a=2"),
            (
                r#"a.B required user_a.b="1" user_ü="2" user_1="3";"#,
                "a.B user_1=3 user_a.b=1 user_ü=2",
            ),
            (r#"a.B required "quoted key"="1";"#, "a.B quoted key=1"),
        ] {
            assert_eq!(parse_to_string(text), expected, "{text}");
        }
    }

    #[test]
    fn input_that_kafka_rejects_is_rejected_with_a_reason() {
        let (module, option) = (1, 1);
        let value = JaasError::Value { module, option };
        let name = JaasError::Name { module, option };
        for (text, expected) in [
            ("a.B required b=2;", value),
            ("a.B required a;", value),
            ("a.B required a=-5;", value),
            ("a.B required a=.5;", value),
            ("a.B required a=--x;", value),
            ("a.B required a=/x;", value),
            ("a.B required user_a@b=\"3\";", value),
            ("a.B required a=x#y;", JaasError::Name { module, option: 2 }),
            ("a.B required 1user=\"1\";", name),
            ("a.B required a=\"x\" ", JaasError::End { module }),
            ("a.B required; c.D required a=x", JaasError::End { module: 2 }),
            ("a.B sometimes;", JaasError::Flag { module }),
            ("KafkaServer { a.B required; };", JaasError::Flag { module }),
            ("", JaasError::Empty),
            (";", JaasError::Empty),
            ("a.B required;;", JaasError::Empty),
        ] {
            assert_eq!(parse_to_string(text), expected.to_string(), "{text}");
        }
    }

    /// The unescaped quote in the password makes `ter2` parse as an option name, which the error must not print.
    #[test]
    fn errors_do_not_leak_password_fragments() {
        let text = r#"a.B required username="alice" password="hun"ter2";"#;
        assert_eq!(
            parse_to_string(text),
            "option 3 of login module 1 has no value: use `name=\"value\"`; quote any value that is not a \
             single word, and escape quotes inside it with a backslash"
        );
    }

    #[test]
    fn debug_output_hides_option_values() {
        let modules = JaasModule::parse_all("a.B required password=\"hunter2\";").unwrap();
        assert_eq!(
            format!("{modules:?}"),
            r#"[JaasModule { class: "a.B", options: {"password": [hidden]} }]"#
        );
    }
}
