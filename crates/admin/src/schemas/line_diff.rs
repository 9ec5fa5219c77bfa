//! The difference between two texts, line by line, by Myers' algorithm.

use serde::Serialize;

/// With more added and removed lines than this, the texts are shown as unrelated. Memory is quadratic in it.
const EDITS_MAX: usize = 1_000;
/// The most line comparisons; repetitive texts need their length times the number of edits.
const COMPARISONS_MAX: usize = 10_000_000;
/// The unchanged lines before and after a change.
const CONTEXT_LINES: usize = 3;

/// Changed lines that are close to each other, with their context.
#[derive(Debug, Serialize)]
pub struct Hunk {
    /// The number of the first line in the old text, from 1.
    pub old_start: usize,
    /// The number of the first line in the new text, from 1.
    pub new_start: usize,
    /// The lines of both texts.
    pub lines: Vec<DiffLine>,
}

/// A line of a [`Hunk`].
#[derive(Debug, Serialize)]
pub struct DiffLine {
    /// Which of the texts have the line.
    pub change: LineChange,
    /// The line, without its line feed.
    pub text: String,
}

/// Which of two texts have a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LineChange {
    /// Both.
    Unchanged,
    /// Only the old one.
    Removed,
    /// Only the new one.
    Added,
}

/// Returns no hunks if the texts have the same lines.
pub(super) fn diff_lines(old: &str, new: &str) -> Vec<Hunk> {
    let old = Vec::from_iter(old.lines());
    let new = Vec::from_iter(new.lines());

    let changes = match find_edits(&old, &new) {
        Some(edits) => insert_unchanged(&old, &new, &edits),
        None => [vec![LineChange::Removed; old.len()], vec![LineChange::Added; new.len()]].concat(),
    };
    group_into_hunks(&old, &new, &changes)
}

/// The shortest sequence of removals and additions, or `None` past a limit.
fn find_edits(old: &[&str], new: &[&str]) -> Option<Vec<LineChange>> {
    // Entry `r` of round `e` is the furthest position in `old` after `e` edits, `r` of which are removals.
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    let mut comparisons = 0;

    for edits in 0..=EDITS_MAX {
        let mut round = Vec::with_capacity(edits + 1);
        for removals in 0..=edits {
            let old_at = rounds.last().map_or(0, |previous| best_edit(previous, removals).1);
            let new_at = old_at + edits - 2 * removals;
            let common = count_common(old, old_at, new, new_at);
            if old_at + common >= old.len() && new_at + common >= new.len() {
                return Some(trace_back(&rounds, removals));
            }

            comparisons += common + 1;
            if comparisons > COMPARISONS_MAX {
                return None;
            }
            round.push(old_at + common);
        }
        rounds.push(round);
    }
    None
}

/// The edit after the round `previous` that gets furthest with this many removals, and its position in the old text.
fn best_edit(previous: &[usize], removals: usize) -> (LineChange, usize) {
    let by_addition = previous.get(removals).copied();
    let by_removal = removals.checked_sub(1).and_then(|it| previous.get(it)).map(|at| at + 1);

    if by_removal > by_addition {
        (LineChange::Removed, by_removal.unwrap_or_default())
    } else {
        (LineChange::Added, by_addition.unwrap_or_default())
    }
}

fn trace_back(rounds: &[Vec<usize>], mut removals: usize) -> Vec<LineChange> {
    let mut edits = Vec::new();
    for round in rounds.iter().rev() {
        let (edit, _) = best_edit(round, removals);
        removals -= usize::from(edit == LineChange::Removed);
        edits.push(edit);
    }

    edits.reverse();
    edits
}

fn count_common(old: &[&str], old_at: usize, new: &[&str], new_at: usize) -> usize {
    let pairs = old.iter().skip(old_at).zip(new.iter().skip(new_at));
    pairs.take_while(|(old, new)| old == new).count()
}

/// The change of every line. As in the search, an edit comes only after all the common lines before it.
fn insert_unchanged(old: &[&str], new: &[&str], edits: &[LineChange]) -> Vec<LineChange> {
    let mut changes = Vec::new();
    let mut old_at = 0;
    let mut new_at = 0;

    for edit in edits.iter().copied().map(Some).chain([None]) {
        let common = count_common(old, old_at, new, new_at);
        changes.extend(std::iter::repeat_n(LineChange::Unchanged, common).chain(edit));
        old_at += common + usize::from(edit == Some(LineChange::Removed));
        new_at += common + usize::from(edit == Some(LineChange::Added));
    }
    changes
}

fn group_into_hunks(old: &[&str], new: &[&str], changes: &[LineChange]) -> Vec<Hunk> {
    let mut hunks = Vec::new();
    let mut current: Option<Hunk> = None;
    let mut old_at = 0;
    let mut new_at = 0;

    for (at, &change) in changes.iter().enumerate() {
        let mut nearby =
            changes.iter().take(at + CONTEXT_LINES + 1).skip(at.saturating_sub(CONTEXT_LINES));
        if nearby.any(|it| *it != LineChange::Unchanged) {
            let text = if change == LineChange::Added { new.get(new_at) } else { old.get(old_at) };
            let line = DiffLine { change, text: text.copied().unwrap_or_default().to_owned() };
            let start = || Hunk { old_start: old_at + 1, new_start: new_at + 1, lines: Vec::new() };
            current.get_or_insert_with(start).lines.push(line);
        } else {
            hunks.extend(current.take());
        }

        old_at += usize::from(change != LineChange::Added);
        new_at += usize::from(change != LineChange::Removed);
    }

    hunks.extend(current);
    hunks
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a line.
    fn diff(old: &str, new: &str) -> Vec<Hunk> {
        let lines = |text: &str| String::from_iter(text.chars().flat_map(|it| [it, '\n']));
        diff_lines(&lines(old), &lines(new))
    }

    fn apply(old: &str, hunks: &[Hunk]) -> String {
        let mut new = String::new();
        let mut copied = 0;

        for hunk in hunks {
            new.extend(old.chars().take(hunk.old_start - 1).skip(copied));
            assert_eq!(new.len() + 1, hunk.new_start);

            let without = |change| hunk.lines.iter().filter(move |it| it.change != change);
            new.extend(without(LineChange::Removed).map(|it| it.text.as_str()));
            copied = hunk.old_start - 1 + without(LineChange::Added).count();
        }
        new.extend(old.chars().skip(copied));
        new
    }

    #[test]
    fn hunks_have_the_fewest_edits_and_three_lines_of_context() {
        for (old, new, expected) in [
            ("abc", "abc", ""),
            ("", "a", "1:+a"),
            ("a", "b", "1:-a+b"),
            ("abcdefghi", "abcdXefghi", "2:bcd+Xefg"),
            ("abcdefghi", "bcdefgh", "1:-abcd 6:fgh-i"),
            ("abcabba", "cbabac", "1:-a-bc+bab-ba+c"),
        ] {
            let line = |it: &DiffLine| match it.change {
                LineChange::Unchanged => it.text.clone(),
                LineChange::Removed => format!("-{}", it.text),
                LineChange::Added => format!("+{}", it.text),
            };
            let hunk = |it: &Hunk| {
                format!("{}:{}", it.old_start, String::from_iter(it.lines.iter().map(line)))
            };

            assert_eq!(Vec::from_iter(diff(old, new).iter().map(hunk)).join(" "), expected);
        }
    }

    #[test]
    fn hunks_turn_the_old_text_into_the_new_one() {
        // All texts of up to five lines with two different lines.
        let short = (1..64).map(|it| format!("{it:b}").split_off(1));
        let texts = Vec::from_iter(short);

        for old in &texts {
            for new in &texts {
                assert_eq!(apply(old, &diff(old, new)), *new, "from {old}");
            }
        }

        let unrelated = "b".repeat(EDITS_MAX);
        assert_eq!(apply("aaa", &diff("aaa", &unrelated)), unrelated);
    }
}
