//! Rejects deeply nested YAML before it is parsed. The parser applies its own limit only after scanning the whole
//! document, which takes quadratic time in the depth of `[` and `{`.

/// The parser's own limit.
const DEPTH_MAX: usize = 128;

#[derive(Default)]
struct Scanner {
    depth: usize,
    quote: Option<u8>,
    /// Within a plain scalar, quotes are ordinary characters, and outside of flow collections so are brackets.
    is_in_scalar: bool,
}

pub(super) fn check_depth(text: &str) -> Result<(), String> {
    let mut scanner = Scanner::default();
    let mut block_scalar_indent = None;
    for (line, number) in text.lines().zip(1..) {
        let indent = line.len() - line.trim_start().len();
        if block_scalar_indent.is_some_and(|parent| parent < indent || indent == line.len()) {
            continue;
        }
        let too_deep =
            || format!("line {number}: collections are nested more than {DEPTH_MAX} levels deep");
        block_scalar_indent =
            scanner.scan_line(line.as_bytes()).ok_or_else(too_deep)?.then_some(indent);
    }
    Ok(())
}

impl Scanner {
    /// Returns whether the line starts a block scalar, or `None` if it exceeds the limit.
    fn scan_line(&mut self, line: &[u8]) -> Option<bool> {
        self.is_in_scalar &= self.depth > 0;
        let mut bytes = line.iter().copied().peekable();
        let mut previous = b' ';
        while let Some(byte) = bytes.next() {
            let is_before_space = bytes.peek().is_none_or(u8::is_ascii_whitespace);
            let is_flow = self.depth > 0;
            let is_token_start = !self.is_in_scalar;

            match (self.quote, byte) {
                (Some(b'"'), b'\\') => drop(bytes.next()),
                (Some(quote), _) => self.quote = (byte != quote).then_some(quote),
                (_, b'#') if previous.is_ascii_whitespace() => break,
                (_, b'"' | b'\'') if is_token_start => self.quote = Some(byte),
                (_, b'|' | b'>') if is_token_start && !is_flow => return Some(true),
                // An anchor or a tag precedes the value.
                (_, b'&' | b'!') if is_token_start => {
                    while bytes.next_if(|it| !b" \t[]{},".contains(it)).is_some() {}
                }
                (_, b'[' | b'{') if is_flow || is_token_start => {
                    self.depth = Some(self.depth + 1).filter(|depth| *depth <= DEPTH_MAX)?;
                    self.is_in_scalar = false;
                }
                (_, b']' | b'}') if is_flow => {
                    self.depth -= 1;
                    self.is_in_scalar = false;
                }
                (_, b',') if is_flow => self.is_in_scalar = false,
                (_, b':') if is_before_space || (is_flow && is_token_start) => {
                    self.is_in_scalar = false
                }
                (_, b'-' | b'?')
                    if is_token_start && (is_before_space || line.starts_with(b"--- ")) => {}
                _ => self.is_in_scalar |= !byte.is_ascii_whitespace(),
            }
            previous = byte;
        }

        Some(false)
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
