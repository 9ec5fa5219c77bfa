//! Parses untrusted BER with the `yasna` crate. Use it for bytes that OpenSSL has not already parsed.

use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader};

/// Like [`yasna::parse_ber`], but safe against length overflow.
///
/// When yasna 0.6 skips an element, it adds the length to its position without an overflow check, so a length near 2^64
/// makes it panic or loop. Input is therefore rejected if it contains the encoding of such a length at any offset. The
/// chance of a false match in random bytes is 2^-40 per offset.
pub(crate) fn parse<'a, T>(
    bytes: &'a [u8],
    read: impl for<'b> FnOnce(BERReader<'a, 'b>) -> ASN1Result<T>,
) -> ASN1Result<T> {
    let is_huge_length = |(at, first): (usize, &u8)| {
        // The byte 0x88 + N starts a length of 8 + N bytes, which fits in 64 bits if its first N bytes are zero.
        let Some(zeros) = first.checked_sub(0x88).map(usize::from) else { return false };
        let digits = bytes.get(at + 1..at + 5 + zeros).unwrap_or_default();
        digits.strip_suffix(&[0xff; 4]).is_some_and(|zeros| zeros.iter().all(|it| *it == 0))
    };
    if bytes.iter().enumerate().any(is_huge_length) {
        return Err(ASN1Error::new(ASN1ErrorKind::IntegerOverflow));
    }
    yasna::parse_ber(bytes, read)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_overflowing_length() {
        for length in [&[0x88][..], &[0x8a, 0, 0]] {
            let bytes = [&[0x30, 0x80, 0x04], length, &[0xff; 7], &[0xf6, 0, 0]].concat();
            assert!(parse(&bytes, |it| it.read_der()).is_err());
        }
        let ones = [&[0x04, 12][..], &[0xff; 12]].concat();
        assert_eq!(parse(&ones, |it| it.read_der()).unwrap(), ones);
    }
}
