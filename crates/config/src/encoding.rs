//! Decodes files and environment variables of unknown encoding.
//!
//! Java reads properties files as ISO 8859-1, most editors write UTF-8, and Windows adds byte-order marks, UTF-16 and
//! code page 1252. UTF-8 is tried first, since text in other encodings is hardly ever valid UTF-8.

/// Decodes UTF-8, UTF-16 and code page 1252 (ISO 8859-1 with more characters), with or without a byte-order mark. If a
/// file is not valid UTF-8, the encoding is detected for each line, since several editors may have written it.
pub fn decode(bytes: &[u8]) -> String {
    if let Some(text) = decode_utf16(bytes) {
        return text;
    }
    let bytes = bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes);
    if let Ok(text) = std::str::from_utf8(bytes) {
        return text.to_owned();
    }
    let lines = bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r'));
    let decode_line = |line| match std::str::from_utf8(line) {
        Ok(text) => text.to_owned(),
        Err(_) => line.iter().copied().map(decode_cp1252).collect(),
    };
    lines.map(decode_line).collect()
}

/// Decodes UTF-16, detected by its byte-order mark or by a zero byte in the first character.
fn decode_utf16(bytes: &[u8]) -> Option<String> {
    let (units, _) = bytes.as_chunks::<2>();
    let is_big_endian = match *units.first()? {
        [0xFF, 0xFE] => false,
        [0xFE, 0xFF] => true,
        [0, other] if other != 0 => true,
        [other, 0] if other != 0 => false,
        _ => return None,
    };
    let unit = |pair: &[u8; 2]| {
        if is_big_endian {
            u16::from_be_bytes(*pair)
        } else {
            u16::from_be_bytes([pair[1], pair[0]])
        }
    };
    let text: String = char::decode_utf16(units.iter().map(unit))
        .map(|char| char.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect();
    Some(text.strip_prefix(BYTE_ORDER_MARK).map(str::to_owned).unwrap_or(text))
}

/// Decodes a byte of code page 1252: ISO 8859-1 with printable characters in place of rare control characters.
fn decode_cp1252(byte: u8) -> char {
    let index = usize::from(byte).checked_sub(0x80);
    index.and_then(|index| CP1252_CHARS.get(index)).copied().unwrap_or_else(|| char::from(byte))
}

/// The byte-order mark. It can also appear in the middle of a file made by concatenating others.
pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// Code page 1252 from 0x80 to 0x9F.
const CP1252_CHARS: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let text = "a=Größe\r\nb=1 €\n";
        let utf16 = |order: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(order).collect()
        };
        let (little, big) = (utf16(to_little_endian), utf16(u16::to_be_bytes));
        let windows = b"a=Gr\xF6\xDFe\r\nb=1 \x80\n".to_vec();
        let mixed = [b"a=Gr\xF6\xDFe\r\n", "b=1 €\n".as_bytes()].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
            [b"\xFF\xFE", little.as_slice()].concat(),
            [b"\xFE\xFF", big.as_slice()].concat(),
            little,
            big,
            windows,
            mixed,
        ] {
            assert_eq!(decode(&bytes), text, "{bytes:x?}");
        }
        assert_eq!(decode(b""), "");
        assert_eq!(decode(b"\xDFa"), "ßa");
    }

    fn to_little_endian(unit: u16) -> [u8; 2] {
        let [high, low] = unit.to_be_bytes();
        [low, high]
    }
}
