//! States of a classic group and the transitions between them.

/// State of a classic group.
///
/// | from | to | when |
/// |---|---|---|
/// | Empty | PreparingRebalance (first) | a member joins |
/// | PreparingRebalance | CompletingRebalance | all members have joined, or the join phase times out |
/// | PreparingRebalance | Empty | the join phase times out or the last member leaves, and no member remains |
/// | CompletingRebalance | Stable | the leader's assignment is committed |
/// | CompletingRebalance | PreparingRebalance | a member joins, leaves or times out; storing the assignment fails |
/// | Stable | PreparingRebalance | a member joins with new metadata, leaves or times out; the leader rejoins |
/// | any but Dead | Dead | the shard is closed |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// No members; there may be offsets.
    Empty,
    /// Waiting for members to join.
    PreparingRebalance(JoinPhase),
    /// All members have joined; waiting for the leader's assignment.
    CompletingRebalance,
    /// The assignment is stored, and members can fetch it.
    Stable,
    /// The shard was closed.
    Dead,
}

/// Whether this is an empty group's initial join phase or a rejoin, which determines when the phase ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinPhase {
    /// The group was empty: wait for the initial rebalance delay, which is extended when new members join.
    First {
        /// Whether a member has joined since the wait was last extended.
        new_member: bool,
    },
    /// Wait until the existing members have rejoined.
    Again,
}

impl State {
    /// The state's name in Kafka.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance(_) => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }

    /// Whether the table above allows the transition.
    pub(crate) const fn can_transition_to(&self, next: &Self) -> bool {
        use State::{CompletingRebalance, Dead, Empty, PreparingRebalance, Stable};
        match next {
            Empty | CompletingRebalance => matches!(self, PreparingRebalance(_)),
            PreparingRebalance(JoinPhase::First { .. }) => matches!(self, Empty),
            PreparingRebalance(JoinPhase::Again) => matches!(self, Stable | CompletingRebalance),
            Stable => matches!(self, CompletingRebalance),
            Dead => !matches!(self, Dead),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transitions_match_documented_table() {
        let first = State::PreparingRebalance(JoinPhase::First { new_member: false });
        let again = State::PreparingRebalance(JoinPhase::Again);
        let all =
            [State::Empty, first, again, State::CompletingRebalance, State::Stable, State::Dead];
        let mut actual = String::new();
        for from in all {
            let next = all.iter().filter(|to| from.can_transition_to(to));
            let next: Vec<String> = next.map(|to| format!("{to:?}")).collect();
            actual += &format!("{from:?} -> {}\n", next.join(", "));
        }
        assert_eq!(
            actual,
            "\
Empty -> PreparingRebalance(First { new_member: false }), Dead
PreparingRebalance(First { new_member: false }) -> Empty, CompletingRebalance, Dead
PreparingRebalance(Again) -> Empty, CompletingRebalance, Dead
CompletingRebalance -> PreparingRebalance(Again), Stable, Dead
Stable -> PreparingRebalance(Again), Dead
Dead -> 
"
        );
    }
}
