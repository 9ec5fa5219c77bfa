//! Suggests the closest known name for a misspelled key.

/// The name closest to `misspelled`, if any is close enough to be the intended one.
///
/// The edit distance counts inserted, deleted, substituted and transposed characters. Close enough means at most a
/// third of the length of `misspelled`, and at most four.
pub fn nearest<'a>(misspelled: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let limit = (misspelled.len() / 3).min(4);
    let within_limit = |name: &'a str| Some((edit_distance(misspelled, name, limit)?, name));
    names.filter_map(within_limit).min().map(|(_, name)| name)
}

/// Optimal string alignment distance, unless it exceeds `limit`. Works on bytes: the names are ASCII.
fn edit_distance(left: &str, right: &str, limit: usize) -> Option<usize> {
    if left.len().abs_diff(right.len()) > limit {
        return None;
    }

    let left = left.as_bytes();
    let right = right.as_bytes();
    let mut second_previous_row: Vec<usize> = Vec::new();
    let mut previous_row: Vec<usize> = (0..=right.len()).collect();
    for (row, a) in left.iter().enumerate() {
        let mut current_row = vec![row + 1];
        for (column, b) in right.iter().enumerate() {
            let replaced = previous_row[column] + usize::from(a != b);
            let mut best = replaced.min(previous_row[column + 1] + 1).min(current_row[column] + 1);
            let swapped = row > 0 && column > 0 && left[row - 1] == *b && right[column - 1] == *a;
            if swapped {
                best = best.min(second_previous_row[column - 1] + 1);
            }
            current_row.push(best);
        }

        // The minimum of a row never decreases.
        if current_row.iter().all(|distance| *distance > limit) {
            return None;
        }
        second_previous_row = std::mem::replace(&mut previous_row, current_row);
    }
    Some(previous_row[right.len()]).filter(|distance| *distance <= limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    #[test]
    fn misspelled_names_suggest_the_intended_key() {
        let nearest = |misspelled| nearest(misspelled, table::broker_keys().map(|key| key.name));
        assert_eq!(nearest("log.retension.hours"), Some("log.retention.hours"));
        assert_eq!(nearest("num.partiitons"), Some("num.partitions"));
        assert_eq!(nearest("advertised.listener"), Some("advertised.listeners"));
        assert_eq!(nearest("confluent.telemetry.enabled"), None);
        assert_eq!(nearest("x"), None);
    }
}
