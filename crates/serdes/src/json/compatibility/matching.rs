//! Bipartite matching with edges that are expensive to test.

use std::collections::VecDeque;

use super::Outcome;

pub(super) struct Matching {
    /// For each right vertex, its left vertex.
    pub(super) partners: Vec<Option<usize>>,
    /// A left vertex that is left over. Then no matching covers them all.
    pub(super) unmatched: Option<usize>,
}

/// Tests the edge between a left and a right vertex, and pays for it.
type HasEdge<'e> = &'e mut dyn FnMut(usize, usize) -> Outcome<bool>;

/// Gives every left vertex a right vertex of its own, if that is possible.
pub(super) fn match_all(
    left_count: usize,
    right_count: usize,
    has_edge: HasEdge<'_>,
) -> Outcome<Matching> {
    let mut partners = vec![None; right_count];
    let mut free: VecDeque<_> = (0..right_count).collect();
    let mut left_over = Vec::new();

    // Branches usually keep their order, so the search goes on where the last one ended.
    for left in 0..left_count {
        match take_free(left, &mut free, has_edge)?.and_then(|it| partners.get_mut(it)) {
            Some(partner) => *partner = Some(left),
            None => left_over.push(left),
        }
    }

    for left in left_over {
        if !augment(left, &mut partners, has_edge)? {
            return Ok(Matching { partners, unmatched: Some(left) });
        }
    }

    Ok(Matching { partners, unmatched: None })
}

fn take_free(
    left: usize,
    free: &mut VecDeque<usize>,
    has_edge: HasEdge<'_>,
) -> Outcome<Option<usize>> {
    for _ in 0..free.len() {
        let Some(right) = free.pop_front() else { break };
        if has_edge(left, right)? {
            return Ok(Some(right));
        }
        free.push_back(right);
    }

    Ok(None)
}

/// A left vertex that the search has reached.
#[derive(Clone, Copy)]
struct Visit {
    left: usize,
    /// Its current partner, and the index of the visit that wants that partner.
    displaced_from: Option<(usize, usize)>,
}

/// Searches breadth-first for a chain of reassignments that frees a partner for `start`, and applies it.
fn augment(start: usize, partners: &mut [Option<usize>], has_edge: HasEdge<'_>) -> Outcome<bool> {
    let mut visits = vec![Visit { left: start, displaced_from: None }];
    let mut unreached: VecDeque<_> = (0..partners.len()).collect();
    let mut index = 0;

    while let Some(&Visit { left, .. }) = visits.get(index) {
        for _ in 0..unreached.len() {
            let Some(right) = unreached.pop_front() else { break };

            if !has_edge(left, right)? {
                unreached.push_back(right);
            } else if let Some(&Some(left)) = partners.get(right) {
                visits.push(Visit { left, displaced_from: Some((right, index)) });
            } else {
                reassign(&visits, index, right, partners);
                return Ok(true);
            }
        }

        index += 1;
    }

    Ok(false)
}

fn reassign(visits: &[Visit], last_visit: usize, free: usize, partners: &mut [Option<usize>]) {
    let mut next = Some((free, last_visit));

    while let Some((right, index)) = next {
        let Some((visit, partner)) = visits.get(index).zip(partners.get_mut(right)) else { return };

        *partner = Some(visit.left);
        next = visit.displaced_from;
    }
}
