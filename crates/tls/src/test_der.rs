//! Builds arbitrary DER for tests, including encodings that no library would write.

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// Encodes one element whose content is the concatenation of `parts`.
pub(crate) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut element = yasna::construct_der(|writer| writer.write_bytes(&parts.concat()));
    element[0] = tag;
    element
}
