//! Parses SCRAM messages: comma-separated attributes such as `r=nonce`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::ScramError;

/// A cursor over the attributes of a message.
pub(super) struct Attributes<'a> {
    message: &'static str,
    rest: Option<&'a str>,
}

impl<'a> Attributes<'a> {
    /// Starts parsing `bytes`. `message` is the name that errors use for this SCRAM message, such as `client-first`.
    pub(super) fn new(message: &'static str, bytes: &'a [u8]) -> Result<Self, ScramError> {
        let text = std::str::from_utf8(bytes)
            .map_err(|_| ScramError::Malformed { message, what: "not valid UTF-8" })?;
        Ok(Self { message, rest: Some(text) })
    }

    pub(super) fn error(&self, reason: &'static str) -> ScramError {
        ScramError::Malformed { message: self.message, what: reason }
    }

    /// The unconsumed input.
    pub(super) fn rest(&self) -> &'a str {
        self.rest.unwrap_or_default()
    }

    /// Consumes the input up to the next comma.
    pub(super) fn next_part(&mut self) -> Option<&'a str> {
        let rest = self.rest?;
        let (part, rest) = rest.split_once(',').map_or((rest, None), |(a, b)| (a, Some(b)));
        self.rest = rest;
        Some(part)
    }

    /// Consumes the next attribute, which must be named `name`, and returns its value.
    pub(super) fn take(
        &mut self,
        name: &str,
        error_reason: &'static str,
    ) -> Result<&'a str, ScramError> {
        let value = self.next_part().and_then(|part| part.strip_prefix(name)?.strip_prefix('='));
        value.filter(|value| !value.is_empty()).ok_or_else(|| self.error(error_reason))
    }

    /// Consumes the next attribute and decodes its Base64 value.
    pub(super) fn take_base64(
        &mut self,
        name: &str,
        error_reason: &'static str,
    ) -> Result<Vec<u8>, ScramError> {
        let value = self.take(name, error_reason)?;
        self.decode(value, error_reason)
    }

    pub(super) fn decode(
        &self,
        value: &str,
        error_reason: &'static str,
    ) -> Result<Vec<u8>, ScramError> {
        STANDARD.decode(value).map_err(|_| self.error(error_reason))
    }

    /// Consumes the next attribute and unescapes the commas and equals signs in its value.
    pub(super) fn take_name(
        &mut self,
        name: &str,
        error_reason: &'static str,
    ) -> Result<String, ScramError> {
        let value = self.take(name, error_reason)?;
        unescape(value)
            .ok_or_else(|| self.error("an equals sign in a name must be escaped as `=3D`"))
    }
}

pub(super) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Escapes the commas and equals signs in a name.
pub(super) fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut unescaped = parts.next()?.to_owned();
    for part in parts {
        let (ch, rest) = match part.strip_prefix("2C") {
            Some(rest) => (',', rest),
            None => ('=', part.strip_prefix("3D")?),
        };
        unescaped.push(ch);
        unescaped.push_str(rest);
    }
    Some(unescaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_names_round_trip() {
        for name in ["alice", "CN=alice,O=shop", "=3D", "=2C,=", "müller"] {
            assert_eq!(unescape(&escape(name)).as_deref(), Some(name));
        }
        assert_eq!(unescape("a=b"), None);
        assert_eq!(unescape("a="), None);
    }
}
