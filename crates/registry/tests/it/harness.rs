//! A registry on an in-memory log that can be compacted and replayed.

use std::collections::BTreeMap;

use ottla_registry::{
    Access, AllowAll, ApiError, Outcome, Record, Request, RequestKind, SchemaCache, Settings,
    State, execute,
};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::Offset;
use serde_json::Value;

#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) state: State,
    pub(crate) cache: SchemaCache,
    pub(crate) settings: Settings,
    pub(crate) log: BTreeMap<u64, Record>,
    pub(crate) end_offset: u64,
}

impl Registry {
    pub(crate) fn send(
        &mut self,
        method: &str,
        url: &str,
        body: &str,
    ) -> Result<Outcome, ApiError> {
        self.send_as(&AllowAll::default(), method, url, body)
    }

    pub(crate) fn send_as(
        &mut self,
        access: &dyn Access,
        method: &str,
        url: &str,
        body: &str,
    ) -> Result<Outcome, ApiError> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let request = Request::parse(method, path, query, body.as_bytes())?;
        assert!(Request::NAMES.contains(&request.name()));

        let outcome = execute(&self.state, &self.cache, &self.settings, access, &request)?;
        assert!(outcome.records.is_empty() || request.kind() == RequestKind::Write);
        assert_eq!(outcome.audit.is_some(), !outcome.records.is_empty());

        for record in &outcome.records {
            assert!(self.append(record.clone()), "wrote an unreadable record");
        }
        Ok(outcome)
    }

    #[track_caller]
    pub(crate) fn get(&mut self, url: &str) -> Value {
        serde_json::from_str(&self.send("GET", url, "").unwrap().body).unwrap()
    }

    /// Returns whether the record was readable.
    pub(crate) fn append(&mut self, record: Record) -> bool {
        let offset = self.end_offset;
        let result = self.state.apply(Offset(offset), Some(&record.key), record.value.as_deref());

        self.log.insert(offset, record);
        self.end_offset += 1;
        result.is_ok()
    }

    /// Removes the records below `end` that are tombstones, or that any later record replaces.
    pub(crate) fn compact(&mut self, end: u64) {
        let latest: BTreeMap<Vec<u8>, u64> =
            self.log.iter().map(|(&offset, record)| (record.key.clone(), offset)).collect();

        self.log.retain(|&offset, record| {
            offset >= end || (record.value.is_some() && latest[&record.key] == offset)
        });
    }

    pub(crate) fn restart(&mut self) {
        self.state = State::default();
        self.cache = SchemaCache::default();

        for (&offset, record) in &self.log {
            let result =
                self.state.apply(Offset(offset), Some(&record.key), record.value.as_deref());
            assert!(result.is_ok() || self.state.stats().unreadable_records > 0);
        }
    }

    /// Checks that compacting the log below `end` and replaying it changes no response.
    #[track_caller]
    pub(crate) fn assert_survives_compaction(&mut self, end: u64) {
        let before = self.snapshot();
        self.compact(end);
        self.restart();

        assert_eq!(self.snapshot(), before, "after compaction below offset {end}");
    }

    /// The responses to reads that cover the state.
    pub(crate) fn snapshot(&mut self) -> Vec<String> {
        let mut urls =
            vec!["/schemas?subjectPrefix=:*:&deleted=true".to_owned(), "/contexts".to_owned()];

        let subjects = self.get("/subjects?deleted=true");
        let subjects = subjects.as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        for scope in subjects.chain([":.:", ":.c:", "s", "t"]) {
            urls.push(format!("/config/{scope}"));
            urls.push(format!("/mode/{scope}"));
            urls.push(format!("/subjects/{scope}/versions/1/referencedby?deleted=true"));
        }

        let mut responses = vec![format!("{:?}", self.state.stats())];
        for url in urls {
            responses.push(format!("{url}: {:?}", self.send("GET", &url, "").map(|it| it.body)));
        }
        responses
    }
}

pub(crate) fn for_each_seed(cases: u64, mut check: impl FnMut(&mut Random)) {
    for seed in (0..case_count(cases)).map(|case| seed(1) + case) {
        let command = format!("OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-registry");
        let _hint = ReplayHint::new(command);
        check(&mut Random::new(seed));
    }
}
