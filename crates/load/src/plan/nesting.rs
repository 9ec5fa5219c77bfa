//! Rejects deeply nested YAML before it is parsed. The parser applies its own limit only after scanning the whole
//! document, which takes quadratic time in the depth of `[` and `{`.

/// The parser's own limit.
const DEPTH_MAX: usize = 128;

#[derive(Default)]
struct Scanner {
    /// The number of open flow collections, `[` or `{`.
    depth: usize,
    /// The quote that opened the current quoted scalar.
    quote: Option<u8>,
    /// Within a plain scalar, quotes are ordinary characters, and outside of flow collections so are brackets.
    is_in_scalar: bool,
}

enum LineScan {
    Complete,
    /// The more deeply indented lines that follow are text.
    StartsBlockScalar,
    TooDeep,
}

pub(super) fn check_depth(text: &str) -> Result<(), String> {
    let mut scanner = Scanner::default();
    let mut block_scalar_indent = None;
    for (line, number) in text.lines().zip(1..) {
        let indent = line.len() - line.trim_start().len();
        if block_scalar_indent.is_some_and(|parent| parent < indent || indent == line.len()) {
            continue;
        }

        block_scalar_indent = match scanner.scan_line(line.as_bytes()) {
            LineScan::Complete => None,
            LineScan::StartsBlockScalar => Some(indent),
            LineScan::TooDeep => {
                return Err(format!(
                    "line {number}: collections are nested more than {DEPTH_MAX} levels deep"
                ));
            }
        };
    }
    Ok(())
}

impl Scanner {
    /// Follows the brackets of a line, except those in scalars and comments.
    fn scan_line(&mut self, line: &[u8]) -> LineScan {
        // Only within a flow collection is a plain scalar taken to continue on the next line.
        if self.depth == 0 {
            self.is_in_scalar = false;
        }

        let starts_document = line.starts_with(b"--- ");
        let mut bytes = line.iter().copied().peekable();
        let mut previous = b' ';
        while let Some(byte) = bytes.next() {
            let is_after_space = previous.is_ascii_whitespace();
            let is_before_space = bytes.peek().is_none_or(u8::is_ascii_whitespace);
            previous = byte;

            if let Some(quote) = self.quote {
                if quote == b'"' && byte == b'\\' {
                    // Skip the escaped character.
                    bytes.next();
                } else if byte == quote {
                    self.quote = None;
                }
                continue;
            }

            let is_token_start = !self.is_in_scalar;
            match byte {
                b'#' if is_after_space => break,
                b'"' | b'\'' if is_token_start => self.quote = Some(byte),
                b'|' | b'>' if is_token_start && self.depth == 0 => {
                    return LineScan::StartsBlockScalar;
                }
                // Skip an anchor or a tag, which precedes the value.
                b'&' | b'!' if is_token_start => {
                    while bytes.next_if(|it| !b" \t[]{},".contains(it)).is_some() {}
                }
                // A list item, an explicit key or the document marker, which also precede the value.
                b'-' | b'?' if is_token_start && (is_before_space || starts_document) => {}
                _ => self.scan_unquoted(byte, is_before_space),
            }

            if self.depth > DEPTH_MAX {
                return LineScan::TooDeep;
            }
        }

        LineScan::Complete
    }

    /// Handles a byte that is a bracket, a separator, whitespace or part of a plain scalar.
    fn scan_unquoted(&mut self, byte: u8, is_before_space: bool) {
        let is_flow = self.depth > 0;
        let is_token_start = !self.is_in_scalar;

        match byte {
            b'[' | b'{' if is_flow || is_token_start => {
                self.depth += 1;
                self.is_in_scalar = false;
            }
            b']' | b'}' if is_flow => {
                self.depth -= 1;
                self.is_in_scalar = false;
            }
            b',' if is_flow => self.is_in_scalar = false,
            // In a flow collection, the colon after a quoted key needs no space.
            b':' if is_before_space || (is_flow && is_token_start) => self.is_in_scalar = false,
            _ if byte.is_ascii_whitespace() => {}
            _ => self.is_in_scalar = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_real_nesting_counts() {
        for unit in
            ["[", "{a: ", "[\n", "[']', ", "[\"\\\"]\", ", "[ # ]\n", "[it's, ", "{\"a\":", "&a ["]
        {
            for prefix in ["a: ", "--- ", "b: it's\nc: |\n  'text\na:\n  - "] {
                let text = format!("{prefix}{}", unit.repeat(200));
                assert!(check_depth(&text).is_err(), "{prefix}{unit}");
            }
        }
        let brackets = "[".repeat(200);
        for text in ["a: '@'", "a: {b: \"@\"}", "# @", "a: x@", "a: |\n  @\n\n  @\nb: []"] {
            assert_eq!(check_depth(&text.replace('@', &brackets)), Ok(()), "{text}");
        }
    }
}
