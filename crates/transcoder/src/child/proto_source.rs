//! Reduces a `.proto` file to what decoding needs, in a syntax that the compiler accepts.
//!
//! Options do not affect the wire format, but they are why schemas import files that no registry holds. Without them, an
//! edition is proto3 with the rules of proto2, except that `message_encoding = DELIMITED` does not decode.

/// A file without options, reserved names and comments. Its lines keep their numbers.
pub(super) struct SimplifiedSource {
    pub(super) text: String,
    /// Whether it had an `edition`, which is now `syntax = "proto3"`.
    pub(super) is_edition: bool,
}

pub(super) fn simplify(source: &str) -> SimplifiedSource {
    let mut simplified = SimplifiedSource { text: String::new(), is_edition: false };
    let mut tokens = Tokens(source.trim_start_matches('\u{feff}'));
    let mut starts_statement = true;

    while let Some(token) = tokens.next() {
        let text = &mut simplified.text;
        if is_blank(token) {
            push_blank(text, token);
            continue;
        }

        // An enum value may have the name of a keyword.
        let next = tokens.clone().find(|it| !is_blank(it)).unwrap_or_default();
        let mut last = token;

        match token {
            "option" | "reserved" if starts_statement && !["=", "."].contains(&next) => {
                last = skip_through(&mut tokens, ";", text);
            }
            "edition" if text.trim().is_empty() => {
                simplified.is_edition = true;
                text.push_str("syntax = \"proto3\";");
                last = skip_through(&mut tokens, ";", text);
            }
            "[" => last = skip_through(&mut tokens, "]", text),
            other => text.push_str(other),
        }
        starts_statement = [";", "{", "}"].contains(&last);
    }
    simplified
}

/// Drops tokens through the next `end` that is not within brackets or braces, and returns it.
fn skip_through<'a>(tokens: &mut Tokens<'_>, end: &'a str, text: &mut String) -> &'a str {
    let mut depth = 0_usize;

    for token in tokens {
        match token {
            _ if token == end && depth == 0 => break,
            "[" | "{" => depth += 1,
            "]" | "}" => depth = depth.saturating_sub(1),
            _ if is_blank(token) => push_blank(text, token),
            _ => {}
        }
    }
    end
}

fn is_blank(token: &str) -> bool {
    token.starts_with(char::is_whitespace) || token.starts_with("//") || token.starts_with("/*")
}

fn push_blank(text: &mut String, token: &str) {
    text.push(' ');
    text.extend(token.matches('\n'));
}

/// Splits a file into comments, strings, words, runs of whitespace and single other characters.
#[derive(Clone)]
struct Tokens<'a>(&'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let rest = self.0;
        let first = rest.chars().next()?;
        let is_word = |it: char| it.is_alphanumeric() || it == '_';

        let end = if rest.starts_with("//") {
            rest.find(['\n', '\r'])
        } else if let Some(comment) = rest.strip_prefix("/*") {
            comment.find("*/").map(|at| at + 4)
        } else if first == '"' || first == '\'' {
            string_length(rest, first)
        } else if first.is_whitespace() {
            rest.find(|it: char| !it.is_whitespace())
        } else if is_word(first) {
            rest.find(|it| !is_word(it))
        } else {
            Some(first.len_utf8())
        };

        let (token, after) = rest.split_at(end.unwrap_or(rest.len()));
        self.0 = after;
        Some(token)
    }
}

fn string_length(text: &str, quote: char) -> Option<usize> {
    let mut chars = text.char_indices().skip(1);

    while let Some((at, next)) = chars.next() {
        if next == quote {
            return Some(at + 1);
        }
        if next == '\\' {
            chars.next();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_options_and_reserved_names_are_removed() {
        for (source, expected) in [
            ("option (a) = { b: \";]}\" c: [1, {d: 2}] }; message M {}", "message M {}"),
            (
                "message M { int32 a = 1 [(x) = { y: [\"]\\\"\"] }, default = 5]; }",
                "message M { int32 a = 1 ; }",
            ),
            ("message M { reserved a, 2; string option = 1; }", "message M { string option = 1; }"),
            (
                "enum E { option = 0; reserved = 1; edition = 2; }",
                "enum E { option = 0; reserved = 1; edition = 2; }",
            ),
            (
                "/* option [ */ import \"a//b[.proto\"; // [\r message M {}",
                "import \"a//b[.proto\"; message M {}",
            ),
            ("\u{feff}// x\nedition = \"2023\"; option a = b;", "syntax = \"proto3\";"),
        ] {
            let text = simplify(source).text;
            assert_eq!(Vec::from_iter(text.split_whitespace()).join(" "), expected);
            assert_eq!(text.matches('\n').count(), source.matches('\n').count());
        }
    }
}
