//! Distinguished names as Java prints them (`X500Principal.getName()`, RFC 2253), from which Kafka derives principals.

use std::fmt::Write;

use openssl::x509::X509NameRef;

/// The attributes that have a keyword in RFC 2253. All others are printed as their OID and hex-encoded value.
const KEYWORDS: [(&[u8], &str); 9] = [
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
];

/// The tags of the string types: UTF8, Printable, T61, IA5, General, Universal and BMP.
const STRING_TAGS: [u8; 7] = [0x0c, 0x13, 0x14, 0x16, 0x1b, 0x1c, 0x1e];

/// Formats a name; returns `None` if it is malformed.
pub(crate) fn format_rfc2253(name: &X509NameRef) -> Option<String> {
    format_name(&name.to_der().ok()?)
}

fn format_name(der: &[u8]) -> Option<String> {
    let parsed = yasna::parse_ber(der, |name| {
        name.collect_sequence_of(|relative_name| {
            relative_name.collect_set_of(|attribute| {
                attribute.read_sequence(|fields| {
                    let oid = fields.next().read_tagged_der()?;
                    let (value, encoded) =
                        fields.next().read_with_buffer(|it| it.read_tagged_der())?;
                    Ok(format_attribute(oid.value(), value.value(), encoded))
                })
            })
        })
    });
    let parts = parsed.ok()?.into_iter().rev();
    let parts = parts.map(|part| Some(part.into_iter().collect::<Option<Vec<_>>>()?.join("+")));
    Some(parts.collect::<Option<Vec<_>>>()?.join(","))
}

/// Formats one `TYPE=value` pair. `value` is the content bytes; `encoded` also includes the tag and length.
fn format_attribute(oid: &[u8], value: &[u8], encoded: &[u8]) -> Option<String> {
    let mut out = String::new();
    let keyword = KEYWORDS.iter().find(|(keyword_oid, _)| *keyword_oid == oid);
    match keyword {
        Some((_, keyword)) => out.push_str(keyword),
        None => push_oid(oid, &mut out)?,
    }
    out.push('=');

    if keyword.is_some() && STRING_TAGS.contains(encoded.first()?) {
        escape(&String::from_utf8_lossy(value), &mut out);
        return Some(out);
    }

    out.push('#');
    for byte in encoded {
        // Writing to a `String` cannot fail.
        let _ = write!(out, "{byte:02x}");
    }
    Some(out)
}

/// Appends an OID in dotted form. Arcs may have up to 128 bits, as UUID arcs do. Longer ones are rejected, so that no
/// two attribute types print the same.
fn push_oid(oid: &[u8], out: &mut String) -> Option<()> {
    let mut value = 0u128;
    let mut first = true;
    for byte in oid {
        if value.leading_zeros() < 7 {
            return None;
        }
        value = value << 7 | u128::from(byte & 0x7f);
        if byte & 0x80 != 0 {
            continue;
        }
        if std::mem::take(&mut first) {
            let root = (value / 40).min(2);
            let _ = write!(out, "{root}.{}", value - root * 40);
        } else {
            let _ = write!(out, ".{value}");
        }
        value = 0;
    }
    Some(())
}

fn escape(value: &str, out: &mut String) {
    let is_blank = |c: char| c == ' ' || c == '\r';
    let lead = value.len() - value.trim_start_matches(is_blank).len();
    let trail = value.trim_end_matches(is_blank).len();
    for (at, c) in value.char_indices() {
        if c == '\0' {
            out.push_str("\\00");
            continue;
        }
        if ",=+<>#;\"\\".contains(c) || (is_blank(c) && (at < lead || trail <= at)) {
            out.push('\\');
        }
        out.push(c);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_der::{OID, SEQUENCE, SET, encode};

    fn format_rdns(content: &[u8]) -> Option<String> {
        format_name(&encode(SEQUENCE, &[content]))
    }

    fn attribute(oid: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        encode(SEQUENCE, &[&encode(OID, &[oid]), &encode(tag, &[value])])
    }

    /// The expected strings are Java 17's output for the same names.
    #[test]
    fn names_are_formatted_like_java() {
        let set = |parts: &[&[u8]]| encode(SET, parts);
        let name = [
            set(&[&attribute(&[0x55, 4, 5], 0x13, b"12")]),
            set(&[&attribute(&[0x55, 4, 6], 0x13, b"DE")]),
            set(&[&attribute(&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1], 0x16, b"a@b.c")]),
            set(&[&attribute(&[0x55, 4, 10], 0x0c, b"q#")]),
            set(&[&attribute(&[0x55, 4, 11], 0x0c, b"x, y=z")]),
            set(&[&attribute(KEYWORDS[7].0, 0x0c, b"u"), &attribute(&[0x55, 4, 3], 0x0c, b" a b")]),
        ]
        .concat();
        assert_eq!(
            format_rdns(&name).unwrap(),
            "UID=u+CN=\\ a b,OU=x\\, y\\=z,O=q\\#,1.2.840.113549.1.9.1=#16056140622e63,C=DE,2.5.4.5=#13023132"
        );
        let other = set(&[&attribute(&[0x55, 4, 3], 0x0c, "a+b<c>;\"d\\#é/ü".as_bytes())]);
        assert_eq!(format_rdns(&other).unwrap(), "CN=a\\+b\\<c\\>\\;\\\"d\\\\\\#é/ü");
    }

    /// Uses the UUID-based OID from the example in ITU-T X.667, and one with a longer arc.
    #[test]
    fn oid_arcs_over_128_bits_are_rejected() {
        let uuid_oid = [
            0x69, 0x83, 0xf0, 0x9d, 0xa7, 0xeb, 0xcf, 0xde, 0xe0, 0xc7, 0xa1, 0xa7, 0xb2, 0xc0,
            0x94, 0x8c, 0xc8, 0xf9, 0xd7, 0x76,
        ];
        let name = |oid: &[u8]| format_rdns(&encode(SET, &[&attribute(oid, 0x0c, b"a")]));
        assert_eq!(
            name(&uuid_oid).unwrap(),
            "2.25.329800735698586629295641978511506172918=#0c0161"
        );
        assert!(name(&[&[105, 0x81], &uuid_oid[1..]].concat()).is_none());
    }
}
