//! Parses the subscribed topics from a consumer's metadata.
//!
//! The metadata format is defined by the clients. Newer versions only append fields to version 0, so only the prefix is
//! read: a version and a list of topic names. Metadata that does not parse is treated as unknown, not as an error.

use bytes::Bytes;
use ottla_codec::{DecodeError, Reader};

use crate::types::Topic;

pub(crate) const CONSUMER: &str = "consumer";

/// The topics, or `None` if the metadata is not a subscription.
pub(crate) fn parse_topics(metadata: &Bytes) -> Option<Vec<Topic>> {
    read(metadata).ok().flatten()
}

fn read(metadata: &Bytes) -> Result<Option<Vec<Topic>>, DecodeError> {
    let mut reader = Reader::new(metadata.clone());
    if reader.i16("version")? < 0 {
        return Ok(None);
    }
    // Each name takes at least two bytes, for its length prefix.
    let count = reader.array_len("topics", 2)?;
    let mut topics = Vec::with_capacity(count);
    for _ in 0..count {
        topics.push(Topic::from(&*reader.string("topic")?));
    }
    Ok(Some(topics))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_prefix_and_ignores_malformed_metadata() {
        let parse = |bytes: &'static [u8]| parse_topics(&Bytes::from_static(bytes));
        assert_eq!(parse(b"\0\0\0\0\0\x01\0\x01a"), Some(vec!["a".into()]));
        assert_eq!(
            parse(b"\0\x09\0\0\0\x01\0\x01a-and-what-version-9-adds"),
            Some(vec!["a".into()])
        );
        assert_eq!(parse(b"\0\0\0\0\0\0"), Some(vec![]));
        assert_eq!(parse(b"\xff\xff\0\0\0\0"), None);
        assert_eq!(parse(b"\0\0\x7f\xff\xff\xff"), None);
        assert_eq!(parse(b"\0\0\0\0\0\x02\0\x01a"), None);
        assert_eq!(parse(b""), None);
    }
}
