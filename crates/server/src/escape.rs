//! Keeps each event of the text log on one line, even if client-supplied names contain control characters.

use std::fmt::{self, Write};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// The default field format, with control characters escaped as in Rust string literals.
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut EscapingWriter(writer)), fields)
    }
}

struct EscapingWriter<W>(W);

impl<W: Write> Write for EscapingWriter<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|char| match char {
            // Some log viewers treat Unicode's line and paragraph separators as line breaks.
            '\u{2028}' | '\u{2029}' => write!(self.0, "{}", char.escape_unicode()),
            _ if char.is_control() => write!(self.0, "{}", char.escape_default()),
            _ => self.0.write_char(char),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_is_kept() {
        let mut line = EscapingWriter(String::new());
        line.write_str("a\r\nb\u{1b}[0m\u{85}\u{2028} \"grüße\"").unwrap();
        assert_eq!(line.0, r#"a\r\nb\u{1b}[0m\u{85}\u{2028} "grüße""#);
    }
}
