//! A string that is a validated slice of a frame.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

use bytes::Bytes;

/// UTF-8 text that shares the bytes it was read from.
///
/// Cloning is cheap. A `Str` that came from a frame keeps the whole frame alive: use
/// [`Str::detached`] before keeping it longer than the request.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Str(Bytes);

impl Str {
    /// A static string, without a copy.
    pub const fn from_static(text: &'static str) -> Self {
        Self(Bytes::from_static(text.as_bytes()))
    }

    /// Checks that `bytes` are UTF-8, and uses them without a copy.
    pub fn from_utf8(bytes: Bytes) -> Result<Self, std::str::Utf8Error> {
        std::str::from_utf8(&bytes)?;
        Ok(Self(bytes))
    }

    /// Converts bytes received from a peer, without copying if they are valid UTF-8. Invalid sequences are replaced
    /// with U+FFFD, exactly as in Java.
    pub fn from_utf8_lossy(bytes: Bytes) -> Self {
        match std::str::from_utf8(&bytes) {
            Ok(_) => Self(bytes),
            Err(_) => Self::from(decode_lossy(&bytes)),
        }
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        // Validation cannot fail: every constructor checks the bytes, and `Bytes` is immutable. It is repeated here
        // only because skipping it needs unsafe code.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// The bytes of the text.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// A copy that does not keep the frame alive.
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }
}

/// Decodes bytes, replacing each invalid sequence with U+FFFD.
///
/// The result must match Kafka's Java brokers, since group ids are used as keys. `String::from_utf8_lossy` differs for
/// UTF-16 surrogates encoded as three bytes, as old Java encoders and databases write them: Java replaces each
/// surrogate with one U+FFFD, Rust with three.
fn decode_lossy(mut rest: &[u8]) -> String {
    let mut text = String::with_capacity(rest.len() + char::REPLACEMENT_CHARACTER.len_utf8());
    while let Some(chunk) = rest.utf8_chunks().next() {
        text.push_str(chunk.valid());

        let (_, unread) = rest.split_at(chunk.valid().len());
        let invalid_len = match unread {
            [0xed, 0xa0..=0xbf, 0x80..=0xbf, ..] => 3,
            [0xed, 0xa0..=0xbf, ..] => 2,
            _ => chunk.invalid().len(),
        };
        if invalid_len > 0 {
            text.push(char::REPLACEMENT_CHARACTER);
        }
        rest = unread.split_at(invalid_len).1;
    }

    text
}

impl Deref for Str {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for Str {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl Borrow<str> for Str {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl From<&str> for Str {
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl From<String> for Str {
    fn from(text: String) -> Self {
        Self(Bytes::from(text))
    }
}

impl From<&String> for Str {
    fn from(text: &String) -> Self {
        Self::from(text.as_str())
    }
}

impl From<Str> for String {
    fn from(text: Str) -> Self {
        text.as_str().to_owned()
    }
}

impl PartialEq<str> for Str {
    fn eq(&self, other: &str) -> bool {
        self.0.as_ref() == other.as_bytes()
    }
}

impl PartialEq<&str> for Str {
    fn eq(&self, other: &&str) -> bool {
        self.0.as_ref() == other.as_bytes()
    }
}

impl fmt::Display for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &'static [u8]) -> String {
        Str::from_utf8_lossy(Bytes::from_static(bytes)).into()
    }

    #[test]
    fn valid_utf8_is_not_copied() {
        let bytes = Bytes::from("Büro €");
        assert_eq!(Str::from_utf8_lossy(bytes.clone()).as_bytes().as_ptr(), bytes.as_ptr());
    }

    /// The expected values are Java 17's results for the same bytes.
    #[test]
    fn invalid_utf8_is_replaced_as_in_java() {
        assert_eq!(read(b"B\xfcro"), "B\u{fffd}ro");
        assert_eq!(read(b"\xfc\xdf"), "\u{fffd}\u{fffd}");
        assert_eq!(read(b"a\xe2\x82"), "a\u{fffd}", "the input ends in the middle of a character");
        assert_eq!(read(b"\xe2\x82a"), "\u{fffd}a");
        assert_eq!(read(b"\xc0\x80"), "\u{fffd}\u{fffd}", "NUL in Java's modified UTF-8");
        assert_eq!(read(b"\xf5\x80\x80\x80"), "\u{fffd}".repeat(4));
        // Surrogates.
        assert_eq!(read(b"\xed\xa0\xbd\xed\xb8\x80!"), "\u{fffd}\u{fffd}!");
        assert_eq!(read(b"\xed\xa0!\xed\xbf"), "\u{fffd}!\u{fffd}");
        assert_eq!(read(b"\xed!"), "\u{fffd}!");
    }
}
