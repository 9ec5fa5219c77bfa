//! Names and locations in messages, with a bounded length.

use std::fmt;

use super::document::Document;
use super::render::write_string;

const NAME_CHARS_MAX: usize = 100;

/// One step from a value into a part of it. A path is `$` and its steps, as in JSONPath.
#[derive(Clone, Copy)]
pub(super) enum Step<'n> {
    /// A property that the schema names.
    Property(&'n str),
    /// Any other property. Its name is part of the payload, and is not shown.
    OtherProperty,
    Item(usize),
    AnyItem,
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Property(name) if is_plain(name) => write!(f, ".{name}"),
            Self::Property(name) => write!(f, "[{}]", Quoted(name)),
            Self::OtherProperty => f.write_str(".*"),
            Self::Item(position) => write!(f, "[{position}]"),
            Self::AnyItem => f.write_str("[*]"),
        }
    }
}

fn is_plain(name: &str) -> bool {
    (1..=NAME_CHARS_MAX).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
}

/// Shows the beginning of a text as a JSON string.
pub(super) struct Quoted<'t>(pub(super) &'t str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut quoted = String::new();
        write_string(&clip(self.0), &mut quoted);
        f.write_str(&quoted)
    }
}

pub(super) fn clip(text: &str) -> String {
    let mut clipped: String = text.chars().take(NAME_CHARS_MAX).collect();
    if clipped.len() < text.len() {
        clipped.push_str("...");
    }
    clipped
}

/// The JSON pointer of the value at `index`, as a URI fragment. It takes time linear in the document's size.
pub(super) fn pointer_to(document: &Document<'_>, index: u32) -> String {
    let mut pointer = "#".to_owned();
    let mut parent = document.root();

    loop {
        pointer.push('/');

        if let Some(member) = parent.members().find(|it| it.value.encloses(index)) {
            let segment = clip(&member.name).replace('~', "~0").replace('/', "~1");
            pointer.push_str(&segment.replace(char::is_control, "?"));
            parent = member.value;
        } else if let Some((position, item)) =
            parent.items().enumerate().find(|(_, it)| it.encloses(index))
        {
            pointer.push_str(&position.to_string());
            parent = item;
        } else {
            pointer.pop();
            return pointer;
        }
    }
}
