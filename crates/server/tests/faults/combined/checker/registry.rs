//! Checks the history of the requests to the schema registry against its invariants.
//!
//! A successful response may be stale during an outage, so it proves only that a version was committed before it. From
//! then on, only a deletion that may have taken effect explains the absence of that version.

mod history;
mod records;
mod tests;
mod validated;

use std::collections::BTreeMap;

use super::CheckResult;
use crate::combined::violation::ViolationKind::{
    IncompatibleSchemas, LostSchema, PhantomSchema, ReusedSchemaId,
};
use history::{Call, Tick};
pub(crate) use history::{
    Deletion, Listing, RegistryHistory, Request, Response, Schema, SchemaKind, Version, context_of,
};
pub(crate) use records::check_record;
pub(crate) use validated::ValidatedRecords;

/// What the history shows about a version that was in a response.
struct Lifetime<'a> {
    version: &'a Version,
    /// The end of the first such response.
    committed_by: Tick,
    /// The end of the last registration that may have created it.
    created_by: Tick,
    /// The start of the first request that may have soft-deleted it.
    live_until: Tick,
    /// The start of the first request that may have deleted it permanently.
    stored_until: Tick,
}

impl RegistryHistory {
    pub(crate) fn check(&self) -> CheckResult {
        let mut first_sightings = BTreeMap::new();
        for call in &self.calls {
            for version in call.response.versions() {
                let first = first_sightings.entry(version).or_insert(call.end);
                *first = call.end.min(*first);
            }
        }

        let lifetimes = first_sightings.into_iter().map(|(it, seen)| self.lifetime(it, seen));
        let lifetimes = lifetimes.collect::<CheckResult<Vec<_>>>()?;

        for (index, first) in lifetimes.iter().enumerate() {
            lifetimes[index + 1..].iter().try_for_each(|second| check_pair(first, second))?;
            self.calls.iter().try_for_each(|call| self.check_read(call, first))?;
        }
        Ok(())
    }

    fn lifetime<'a>(&self, version: &'a Version, committed_by: Tick) -> CheckResult<Lifetime<'a>> {
        let request = Request::Register(version.subject, version.schema);
        let effective = || self.calls.iter().filter(|call| call.may_have_written());
        let registrations = Vec::from_iter(effective().filter(|call| call.request == request));

        let Some(first) = registrations.first().filter(|call| call.start < committed_by) else {
            let detail = format!("{version:?} exists, but its registrations changed nothing");
            return Err(PhantomSchema.with_detail(detail));
        };

        // Registering a soft-deleted schema again moves it to a higher version.
        let may_have_moved = registrations.len() > 1;
        let first_deletion = |is_permanent| {
            let covers = |it: Deletion| {
                let moved = |number| is_permanent && may_have_moved && number > version.number;
                it.subject == version.subject
                    && it.is_permanent == is_permanent
                    && it.number.is_none_or(|number| number == version.number || moved(number))
            };
            let mut later = effective().filter(|call| call.end > first.start);
            later.find(|it| it.deletion().is_some_and(covers)).map_or(Tick::MAX, |it| it.start)
        };

        Ok(Lifetime {
            version,
            committed_by,
            created_by: registrations.iter().map(|call| call.end).max().unwrap_or(Tick::MAX),
            live_until: first_deletion(false),
            stored_until: first_deletion(true),
        })
    }

    /// Checks what one response says about one version.
    fn check_read(&self, call: &Call, lifetime: &Lifetime<'_>) -> CheckResult {
        let version = lifetime.version;
        let is_committed = lifetime.committed_by < call.start;
        let is_stored = is_committed && call.end < lifetime.stored_until;
        let is_live = is_committed && call.end < lifetime.live_until;
        let by_id = Request::ReadId(context_of(version.subject), version.id);

        let is_lost = match &call.response {
            Response::Schema(schema) if call.request == by_id && *schema != version.schema => {
                return Err(ReusedSchemaId.with_detail(format!("{call:?} despite {version:?}")));
            }
            Response::NotFound if call.request == by_id => is_stored,
            Response::NotFound => {
                is_live && call.request == Request::ReadVersion(version.subject, version.number)
            }
            Response::Listing(listing) => {
                self.check_deletions(call, listing, lifetime)?;

                let has_id = |it: &Version| it.subject == version.subject && it.id == version.id;
                (is_live && !listing.live.contains(version))
                    || (is_stored && !listing.live.iter().chain(&listing.deleted).any(has_id))
            }
            _ => false,
        };

        if is_lost {
            return Err(LostSchema.with_detail(format!("{version:?} is missing in {call:?}")));
        }
        Ok(())
    }

    /// Fails if a listing has a version despite an acknowledged deletion.
    fn check_deletions(&self, list: &Call, listing: &Listing, it: &Lifetime<'_>) -> CheckResult {
        let version = it.version;
        let is_live = listing.live.contains(version);
        if !is_live && !listing.deleted.contains(version) {
            return Ok(());
        }

        let between = |call: &&Call| it.created_by < call.start && call.end < list.start;
        for call in self.calls.iter().filter(between) {
            if let Some(deletion) = call.deletion()
                && call.response == Response::Deleted
                && deletion.subject == version.subject
                && deletion.number.is_none_or(|number| number == version.number)
                && (is_live || deletion.is_permanent)
            {
                let detail = format!("broker {} lists {version:?} after {call:?}", list.broker);
                return Err(LostSchema.with_detail(detail));
            }
        }
        Ok(())
    }
}

fn check_pair(first: &Lifetime<'_>, second: &Lifetime<'_>) -> CheckResult {
    let a = first.version;
    let b = second.version;
    let is_same_subject = a.subject == b.subject;

    let may_follow_soft_deletion =
        first.live_until < second.committed_by || second.live_until < first.committed_by;
    let may_follow_hard_deletion =
        first.stored_until < second.committed_by || second.stored_until < first.committed_by;

    let shares_id = context_of(a.subject) == context_of(b.subject) && a.id == b.id;
    let (kind, problem) = if shares_id && a.schema != b.schema {
        (ReusedSchemaId, "have the same id")
    } else if is_same_subject && a.number == b.number && !may_follow_hard_deletion {
        (ReusedSchemaId, "have the same version")
    } else if is_same_subject && a.schema.kind != b.schema.kind && !may_follow_soft_deletion {
        (IncompatibleSchemas, "are both live")
    } else {
        return Ok(());
    };

    Err(kind.with_detail(format!("{a:?} and {b:?} {problem}")))
}
