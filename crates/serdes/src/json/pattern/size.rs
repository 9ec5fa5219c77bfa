//! Estimates the size of a pattern's automaton without building it.
//!
//! The estimate also becomes the pattern's size limit, so it must not be too low.

use crate::json::ecma::{DOT, SPACE};

/// A few states.
const ATOM_BYTES: usize = 96;
/// Ranges beyond ASCII are split into many sequences of UTF-8 bytes.
const WIDE_ATOM_BYTES: usize = 2 << 10;
const PROPERTY_BYTES: usize = 96 << 10;
/// Measured sizes, with a margin, of the common sets for which the general estimate is five times too high.
const KNOWN_SETS: [(&str, usize); 2] = [(DOT, 1600), (SPACE, 1400)];

/// `regex` is a translated pattern, in which all literal punctuation is escaped.
pub(super) fn automaton_bytes(regex: &str) -> usize {
    let mut characters = regex.chars();
    let mut outer_totals = Vec::new();
    let mut total = 0_usize;
    let mut last_atom = 0_usize;

    loop {
        let known = KNOWN_SETS
            .iter()
            .find_map(|(set, bytes)| Some((characters.as_str().strip_prefix(set)?, *bytes)));
        if let Some((rest, bytes)) = known {
            characters = rest.chars();
            last_atom = bytes;
            total = total.saturating_add(bytes);
            continue;
        }

        let Some(character) = characters.next() else { return total };
        last_atom = match character {
            '(' | '[' => {
                outer_totals.push(std::mem::take(&mut total));
                ATOM_BYTES
            }
            ')' | ']' => std::mem::replace(&mut total, outer_totals.pop().unwrap_or(0)),
            '{' => last_atom.saturating_add(ATOM_BYTES).saturating_mul(copies(&mut characters)),
            '\\' => escape_bytes(&mut characters),
            '^' | '.' | '\u{80}'.. => WIDE_ATOM_BYTES,
            _ => ATOM_BYTES,
        };
        total = total.saturating_add(last_atom);
    }
}

/// Reads the rest of `{min,max}` or `{min,}`.
fn copies(characters: &mut std::str::Chars<'_>) -> usize {
    let counts: String = characters.take_while(|it| *it != '}').collect();
    counts.split(',').filter_map(|it| it.parse().ok()).max().unwrap_or(0)
}

/// Reads what follows a backslash.
fn escape_bytes(characters: &mut std::str::Chars<'_>) -> usize {
    let letter = characters.next();

    if characters.as_str().starts_with('{') {
        characters.find(|it| *it == '}');
        return if letter == Some('x') { WIDE_ATOM_BYTES } else { PROPERTY_BYTES };
    }
    if letter == Some('x') {
        characters.nth(1);
    }
    ATOM_BYTES
}
