//! Ties a journal marker to the log directory that created it, so that a partition can be recognized after a move.

use ottla_types::Uuid;

use super::incarnation::parse_marker;

/// Identifies the journal of one log directory. It is the upper half of each incarnation number that the journal issues,
/// and so a part of the names of its markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalId(u32);

impl JournalId {
    /// The journal that a file belongs to. `None` if it is not a journal marker, or is from a release without these ids.
    pub fn of_marker(file_name: &str) -> Option<Self> {
        parse_marker(file_name).and_then(|(_, number)| Self::of_incarnation(number))
    }

    /// `None` for the zero id of an unformatted directory.
    pub(crate) fn of_directory(id: Uuid) -> Option<Self> {
        let [a, b, c, d, ..] = id.bytes();
        // Without the top bit, the incarnation numbers cannot overflow.
        Self::new(u32::from_be_bytes([a & 0x7F, b, c, d]))
    }

    pub(super) fn of_incarnation(number: u64) -> Option<Self> {
        u32::try_from(number >> u32::BITS).ok().and_then(Self::new)
    }

    pub(super) fn first_incarnation(self) -> u64 {
        u64::from(self.0) << u32::BITS
    }

    fn new(value: u32) -> Option<Self> {
        (value != 0).then_some(Self(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_names_its_directory_unless_it_is_from_an_earlier_release() {
        let id = JournalId::of_directory(Uuid([0xFF; 16])).unwrap();
        let of_number = |number: u64| JournalId::of_marker(&format!("{:020}-{number}.journal", 5));

        assert_eq!(of_number(id.first_incarnation()), Some(id));
        assert_eq!(of_number(id.first_incarnation() + u64::from(u32::MAX)), Some(id));
        assert_eq!(of_number(12), None);
        assert_eq!(JournalId::of_directory(Uuid::ZERO), None);
    }
}
