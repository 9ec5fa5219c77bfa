//! The escapes that stand for a character or a set of characters, inside and outside a class.

use crate::PatternError;
use crate::scanner::{Flags, Scanner};

/// Classes in the syntax of the `regex` crate.
pub(crate) const ANY: &str = r"[\x00-\x{10FFFF}]";
pub(crate) const NOTHING: &str = r"[^\x00-\x{10FFFF}]";

const JAVA_HORIZONTAL_SPACE: &str =
    r"[ \t\xA0\x{1680}\x{180E}\x{2000}-\x{200A}\x{202F}\x{205F}\x{3000}]";
const JAVA_VERTICAL_SPACE: &str = r"[\x0A-\x0D\x85\x{2028}\x{2029}]";

const CATEGORIES: &str = "C Cc Cf Co L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps \
                          S Sc Sk Sm So Z Zl Zp Zs";

/// Java's names of the POSIX classes, and their meaning with the flag `U`.
const POSIX_CLASSES: [(&str, &str); 13] = [
    ("Alnum", r"[\p{Alphabetic}\p{Nd}]"),
    ("Alpha", r"\p{Alphabetic}"),
    ("ASCII", "[[:ascii:]]"),
    ("Blank", r"[\p{Zs}\t]"),
    ("Cntrl", r"\p{Cc}"),
    ("Digit", r"\p{Nd}"),
    ("Graph", r"[^\p{Z}\p{Cc}\p{Cn}]"),
    ("Lower", r"\p{Lowercase}"),
    ("Print", r"[^\p{Zl}\p{Zp}\p{Cc}\p{Cn}]"),
    ("Punct", r"\p{P}"),
    ("Space", r"\p{White_Space}"),
    ("Upper", r"\p{Uppercase}"),
    ("XDigit", r"[\p{Nd}\p{Hex_Digit}]"),
];

pub(crate) enum Escape {
    /// It may be a surrogate, which matches nothing.
    CodePoint(u32),
    Class(String),
}

/// Parses what follows a backslash.
pub(crate) fn parse(scanner: &mut Scanner<'_>) -> Result<Escape, PatternError> {
    let letter =
        scanner.next_char().ok_or(PatternError("trailing backslash at end of expression"))?;

    let class = match letter.to_ascii_lowercase() {
        'p' => Some(parse_property(scanner)?),
        lowercase => shorthand_class(scanner, lowercase).map(str::to_owned),
    };

    match class {
        Some(class) if letter.is_ascii_uppercase() => Ok(Escape::Class(format!("[^{class}]"))),
        Some(class) => Ok(Escape::Class(class)),
        None => parse_code_point(scanner, letter).map(Escape::CodePoint),
    }
}

fn shorthand_class(scanner: &Scanner<'_>, letter: char) -> Option<&'static str> {
    let is_unicode = scanner.flags.has_unicode_classes;

    Some(match letter {
        'd' if is_unicode => r"\d",
        's' if is_unicode => r"\s",
        'w' if is_unicode => r"\w",
        'd' => "[0-9]",
        's' if scanner.is_java() => r"[ \x09-\x0D]",
        's' => r"[ \t\n\f\r]",
        'w' => "[0-9A-Za-z_]",
        'h' if scanner.is_java() => JAVA_HORIZONTAL_SPACE,
        'v' if scanner.is_java() => JAVA_VERTICAL_SPACE,
        _ => return None,
    })
}

fn parse_code_point(scanner: &mut Scanner<'_>, letter: char) -> Result<u32, PatternError> {
    let is_java = scanner.is_java();

    let code = match letter {
        'a' => Some(0x07),
        'f' => Some(0x0C),
        'n' => Some(0x0A),
        'r' => Some(0x0D),
        't' => Some(0x09),
        'v' => Some(0x0B),
        'x' if scanner.skip("{") => parse_braced_hex(scanner),
        'x' => parse_hex(scanner, 2),

        'e' if is_java => Some(0x1B),
        'u' if is_java => parse_utf16(scanner),
        'c' if is_java => scanner.next_char().map(|control| u32::from(control) ^ 0x40),
        '0' if is_java => parse_java_octal(scanner),
        '1'..='9' | 'k' if is_java => return Err(PatternError("backreferences are not supported")),
        'G' | 'N' | 'R' | 'X' if is_java => {
            return Err(PatternError(r"\G, \N, \R and \X are not supported"));
        }

        '0'..='7' => parse_re2_octal(scanner, letter),
        _ if letter.is_ascii_alphanumeric() => None,
        _ => Some(letter.into()),
    };
    code.ok_or(PatternError::ESCAPE)
}

fn parse_hex(scanner: &mut Scanner<'_>, count: usize) -> Option<u32> {
    let digits = scanner.take_digits(16, count);
    if digits.len() != count {
        return None;
    }

    u32::from_str_radix(digits, 16).ok()
}

fn parse_braced_hex(scanner: &mut Scanner<'_>) -> Option<u32> {
    let code = u32::from_str_radix(scanner.take_digits(16, usize::MAX), 16).ok()?;
    (scanner.skip("}") && code <= char::MAX.into()).then_some(code)
}

/// Two escapes can form a surrogate pair.
fn parse_utf16(scanner: &mut Scanner<'_>) -> Option<u32> {
    let high = parse_hex(scanner, 4)?;
    let mut ahead = *scanner;

    if (0xD800..0xDC00).contains(&high)
        && ahead.skip(r"\u")
        && let Some(low @ 0xDC00..0xE000) = parse_hex(&mut ahead, 4)
    {
        *scanner = ahead;
        return Some(0x1_0000 + ((high - 0xD800) << 10) + (low - 0xDC00));
    }
    Some(high)
}

/// After the zero, Java takes as many digits as fit in a byte.
fn parse_java_octal(scanner: &mut Scanner<'_>) -> Option<u32> {
    let count_max = if scanner.rest.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
    u32::from_str_radix(scanner.take_digits(8, count_max), 8).ok()
}

/// A single digit other than zero would be a backreference.
fn parse_re2_octal(scanner: &mut Scanner<'_>, first: char) -> Option<u32> {
    let further = scanner.take_digits(8, 2);
    if first != '0' && further.is_empty() {
        return None;
    }

    u32::from_str_radix(&format!("{first}{further}"), 8).ok()
}

/// Parses what follows `\p`.
fn parse_property(scanner: &mut Scanner<'_>) -> Result<String, PatternError> {
    let name = if scanner.skip("{") {
        scanner.take_until("}").map(str::to_owned)
    } else {
        scanner.next_char().map(String::from)
    };
    let name = name.ok_or(PatternError::CLASS_RANGE)?;

    if scanner.is_java() {
        return java_property(&name, scanner.flags)
            .map(|class| widen_to_all_cases(class, scanner.flags))
            .ok_or(PatternError("unknown or unsupported character property"));
    }

    let class = match name.strip_prefix('^') {
        Some(negated) => re2_property(negated).map(|class| format!("[^{class}]")),
        None => re2_property(&name),
    };
    class.ok_or(PatternError::CLASS_RANGE)
}

fn re2_property(name: &str) -> Option<String> {
    match name {
        "Any" => Some(ANY.to_owned()),
        // The `regex` crate would ignore this prefix.
        _ if name.starts_with("Is") => None,
        _ if name.starts_with(|first: char| first.is_ascii_uppercase()) => {
            category(name).or_else(|| unicode_property("sc=", name))
        }
        _ => None,
    }
}

fn java_property(name: &str, flags: Flags) -> Option<String> {
    if let Some((_, unicode_class)) = POSIX_CLASSES.iter().find(|(posix, _)| *posix == name) {
        return Some(if flags.has_unicode_classes {
            (*unicode_class).to_owned()
        } else {
            format!("[[:{}:]]", name.to_ascii_lowercase())
        });
    }

    match name.split_once('=') {
        Some(("sc" | "script", script)) => unicode_property("sc=", script),
        Some(("gc" | "general_category", name)) => category(name),
        Some(_) => None,
        None => category(name).or_else(|| java_unicode_property(name.strip_prefix("Is")?)),
    }
}

/// Translates what follows `Is`.
fn java_unicode_property(name: &str) -> Option<String> {
    let posix = POSIX_CLASSES.iter().find(|(posix, _)| posix.eq_ignore_ascii_case(name));

    posix
        .map(|(_, unicode_class)| (*unicode_class).to_owned())
        .or_else(|| category(name))
        .or_else(|| unicode_property("", name))
}

/// When Java ignores case, a property of one case stands for all three.
fn widen_to_all_cases(class: String, flags: Flags) -> String {
    if !flags.ignores_case {
        return class;
    }

    match class.as_str() {
        "[[:lower:]]" | "[[:upper:]]" => "[[:alpha:]]".to_owned(),
        r"\p{gc=Ll}" | r"\p{gc=Lt}" | r"\p{gc=Lu}" => r"\p{gc=LC}".to_owned(),
        r"\p{Lowercase}" | r"\p{Uppercase}" => r"\p{Cased}".to_owned(),
        _ => class,
    }
}

fn category(name: &str) -> Option<String> {
    if name == "Cs" {
        return Some(NOTHING.to_owned());
    }

    let is_known = CATEGORIES.split_whitespace().any(|category| category == name);
    is_known.then(|| format!(r"\p{{gc={name}}}"))
}

fn unicode_property(kind: &str, name: &str) -> Option<String> {
    let is_word = name.chars().all(|next| next.is_ascii_alphabetic() || next == '_');
    let class = format!(r"\p{{{kind}{name}}}");

    (is_word && regex_syntax::parse(&class).is_ok()).then_some(class)
}
