//! Keeps names from a cluster, such as group ids, from controlling the terminal or forging lines.

pub(crate) use ottla_cli_support::escape_controls;

/// For text that has several lines by design, and no names from a cluster.
pub(crate) fn escape_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(escape_controls)).join("\n")
}

/// Escapes the control characters that JSON allows in strings: DEL and the C1 range, which has a one-character CSI.
pub(crate) fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for next in json.chars() {
        if ('\u{7f}'..='\u{9f}').contains(&next) {
            escaped += &format!("\\u{:04x}", u32::from(next));
        } else {
            escaped.push(next);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        let text = "grüße\\\u{1b}[2J\u{9b}\t\r\n";

        assert_eq!(escape_controls(text), r"grüße\\u{1b}[2J\u{9b}\t\r\n");
        assert_eq!(escape_lines(text), "grüße\\\\u{1b}[2J\\u{9b}\\t\\r\n");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let name = "ü\u{1b}\u{7f}\u{9b}\n";

        let json = escape_json(&serde_json::to_string(name).unwrap());

        assert!(!json.contains(char::is_control), "{json:?}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), name);
    }
}
