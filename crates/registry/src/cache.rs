//! A bounded cache of parsed schemas.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ottla_serdes::{Origin, Schema};

use crate::imports::Imports;
use crate::limits::CACHED_BYTES_MAX;
use crate::{ApiError, State, StoredSchema};

/// What even the shortest schema counts for.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// Parsed schemas, compiled on first use. One cache can serve any number of threads and states.
#[derive(Default)]
pub struct SchemaCache {
    entries: Mutex<Entries>,
}

/// Evicts with the second-chance algorithm.
#[derive(Default)]
struct Entries {
    /// By the address of the stored schema. Unlike an id or a digest, that cannot name another schema while the entry
    /// keeps it allocated.
    by_address: BTreeMap<usize, Entry>,
    queue: VecDeque<usize>,
    bytes: usize,
}

struct Entry {
    compiled: Arc<Compiled>,
    was_used: bool,
}

/// The result of parsing a stored schema. A failure is kept too, as it costs as much.
pub(crate) struct Compiled {
    stored: Arc<StoredSchema>,
    imports: Imports,
    schema: Result<Arc<Schema>, ApiError>,
    rendered: Option<Box<str>>,
    lookup_key: Option<Box<str>>,
    /// An estimate of all that this keeps allocated, with room for what its schema compiles later.
    memory_bytes: usize,
}

impl SchemaCache {
    /// Parses `stored` with its references as they are in `state`, or returns an earlier result.
    ///
    /// # Errors
    /// Fails if a reference is missing, or Ottla cannot parse the schema.
    pub fn compile(
        &self,
        state: &State,
        stored: &Arc<StoredSchema>,
    ) -> Result<Arc<Schema>, ApiError> {
        self.load(state, stored)?.schema()
    }

    pub(crate) fn load(
        &self,
        state: &State,
        stored: &Arc<StoredSchema>,
    ) -> Result<Arc<Compiled>, ApiError> {
        let address = Arc::as_ptr(stored).addr();
        let imports = Imports::resolve(state, &stored.context, &stored.content.references)?;

        let cached = self.lock().get(address);
        if let Some(compiled) = cached.filter(|it| it.imports.is_identical(&imports)) {
            return Ok(compiled);
        }

        let compiled = Arc::new(Compiled::new(stored.clone(), imports));

        // Freeing large schemas takes time, so it happens after the lock is released.
        let evicted = self.lock().insert(address, compiled.clone());
        drop(evicted);
        Ok(compiled)
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for SchemaCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SchemaCache").finish_non_exhaustive()
    }
}

impl Entries {
    fn get(&mut self, address: usize) -> Option<Arc<Compiled>> {
        let entry = self.by_address.get_mut(&address)?;

        entry.was_used = true;
        Some(entry.compiled.clone())
    }

    /// Returns the entries that it replaced or evicted.
    fn insert(&mut self, address: usize, compiled: Arc<Compiled>) -> Vec<Entry> {
        self.bytes += compiled.memory_bytes;

        let mut removed = Vec::new();
        match self.by_address.insert(address, Entry { compiled, was_used: true }) {
            Some(replaced) => {
                self.bytes -= replaced.compiled.memory_bytes;
                removed.push(replaced);
            }
            None => self.queue.push_back(address),
        }

        while self.bytes > CACHED_BYTES_MAX
            && let Some(oldest) = self.queue.pop_front()
        {
            let entry = self.by_address.get_mut(&oldest);
            if entry.is_some_and(|it| std::mem::take(&mut it.was_used)) {
                self.queue.push_back(oldest);
            } else if let Some(evicted) = self.by_address.remove(&oldest) {
                self.bytes -= evicted.compiled.memory_bytes;
                removed.push(evicted);
            }
        }
        removed
    }
}

impl Compiled {
    fn new(stored: Arc<StoredSchema>, imports: Imports) -> Self {
        let schema = imports.parse(&stored.content, Origin::Stored).map(Arc::new);
        let parsed = schema.as_deref().ok();
        let rendered = parsed.map(|it| it.render().into_boxed_str());
        let lookup_key = parsed.map(|it| it.lookup_key().into_boxed_str());

        let text_bytes: usize = rendered.iter().chain(&lookup_key).map(|it| it.len()).sum();
        let memory_bytes = text_bytes + parsed.map_or(0, Schema::memory_bytes);

        let mut compiled = Self { stored, imports, schema, rendered, lookup_key, memory_bytes };
        compiled.memory_bytes += compiled.bytes();
        compiled
    }

    pub(crate) fn schema(&self) -> Result<Arc<Schema>, ApiError> {
        self.schema.clone()
    }

    /// The text that was parsed, which stands for the work.
    pub(crate) fn bytes(&self) -> usize {
        self.stored.bytes + self.imports.bytes + ENTRY_OVERHEAD_BYTES
    }

    pub(crate) fn rendered(&self) -> Option<&str> {
        self.rendered.as_deref()
    }

    pub(crate) fn lookup_key(&self) -> Option<&str> {
        self.lookup_key.as_deref()
    }
}
