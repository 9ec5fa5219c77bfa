//! Parses PEM as leniently as Kafka does: text around the sections is ignored, and line breaks may have been turned
//! into spaces by a properties file.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use zeroize::Zeroizing;

use crate::error::StoreError;
use crate::{pbe, store};

/// The error reason for a PEM file that is not text.
pub(crate) const NOT_TEXT: &str =
    "it has binary or UTF-16 content; PEM must be ASCII or UTF-8 text";

pub(crate) fn decode_text(bytes: &[u8]) -> Result<Zeroizing<String>, StoreError> {
    let text = Zeroizing::new(String::from_utf8_lossy(bytes).into_owned());
    if text.contains('\0') && !text.contains("-----BEGIN ") {
        Err(StoreError::malformed(NOT_TEXT))
    } else {
        Ok(text)
    }
}

/// One section: the label after BEGIN, and the decoded bytes.
pub(crate) struct Section<'a> {
    label: &'a str,
    pub(crate) bytes: Zeroizing<Vec<u8>>,
}

/// Parses all certificates, in order.
pub(crate) fn parse_certificates(text: &str) -> Result<Vec<X509>, StoreError> {
    parse_sections(text, "CERTIFICATE")?
        .iter()
        .map(|it| store::parse_certificate(&it.bytes))
        .collect()
}

/// The private key, if there is one.
pub(crate) fn parse_private_key(
    text: &str,
    password: Option<&str>,
) -> Result<Option<PKey<Private>>, StoreError> {
    match parse_sections(text, "PRIVATE KEY")?.as_slice() {
        [] => Ok(None),
        [Section { label: "ENCRYPTED PRIVATE KEY", bytes }] => {
            pbe::decrypt_key(bytes, password.ok_or(StoreError::NoPassword("key"))?).map(Some)
        }
        [plain] => store::parse_key(&plain.bytes).map(Some),
        all => Err(StoreError::Malformed(format!("it has {} private keys", all.len()))),
    }
}

/// Returns the sections whose label ends with `suffix`. Errors never include the label, because if a BEGIN line is
/// corrupt, the text parsed as the label can contain an entire private key.
pub(crate) fn parse_sections<'a>(
    text: &'a str,
    suffix: &str,
) -> Result<Vec<Section<'a>>, StoreError> {
    const DASHES: &str = "-----";
    let mut found = Vec::new();
    let mut rest = text;
    while let Some((_, after_begin)) = rest.split_once("-----BEGIN ") {
        let missing_end = || StoreError::Malformed("a PEM section has no END line".to_owned());
        let (label, body) = after_begin.split_once(DASHES).ok_or_else(missing_end)?;
        let (body, after) = body.split_once("-----END ").ok_or_else(missing_end)?;
        rest = after;

        if !label.ends_with(suffix) {
            continue;
        }
        if body.contains("ENCRYPTED") {
            let reason = "its key uses OpenSSL's legacy PEM encryption; convert it with `openssl pkcs8 -topk8`";
            return Err(StoreError::Malformed(reason.to_owned()));
        }

        let base64_text = Zeroizing::new(String::from_iter(body.split_ascii_whitespace()));
        let bytes = STANDARD
            .decode(&base64_text)
            .map(Zeroizing::new)
            .map_err(|_| StoreError::Malformed(format!("the {suffix} is not valid base64")))?;
        found.push(Section { label, bytes });
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerates_surrounding_text_and_lost_line_breaks() {
        let text = "Bag Attributes: x\n-----BEGIN CERTIFICATE----- AQ ID -----END CERTIFICATE-----\r\n\
            -----BEGIN CERTIFICATE REQUEST-----\n?\n-----END CERTIFICATE REQUEST-----\n\
            -----BEGIN CERTIFICATE-----\nBA==\n-----END CERTIFICATE-----";
        let found = parse_sections(text, "CERTIFICATE").unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|it| &it.bytes[..])), [&[1, 2, 3][..], &[4]]);
        assert!(parse_private_key(text, None).unwrap().is_none());
    }

    #[test]
    fn reports_corrupt_sections() {
        for (text, expected) in [
            ("-----BEGIN CERTIFICATE-----\nAQID", "a PEM section has no END line"),
            (
                "-----BEGIN CERTIFICATE-----\n?\n-----END CERTIFICATE-----",
                "the CERTIFICATE is not valid base64",
            ),
        ] {
            assert_eq!(parse_certificates(text), Err(StoreError::Malformed(expected.to_owned())));
        }
        // The BEGIN and END lines each lack a dash, so the key becomes part of the label. The error must not show it.
        let text = "-----BEGIN PRIVATE KEY----\nc2VjcmV0\n----END PRIVATE KEY-----\n\
            -----BEGIN X-----\n-----END X-----";
        let expected = "the PRIVATE KEY is not valid base64".to_owned();
        assert_eq!(parse_private_key(text, None).unwrap_err(), StoreError::Malformed(expected));
    }
}
