//! How an operation reports to its caller while it runs.

/// Receives the messages of an operation, such as a terminal or the console's job page.
pub trait Reporter {
    /// Receives a status message, which may be dropped.
    fn info(&self, message: &str);

    /// Receives a warning, which the user should see.
    fn warn(&self, message: &str);

    /// Starts a task of `total` units.
    fn start(&self, task: Task, total: u64) -> Box<dyn Progress>;
}

/// Work that takes long enough to show its progress. Each variant names its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Reading files or objects, in bytes.
    ReadBytes,
    /// Reading the logs of partitions, in partitions.
    ReadLogs,
    /// Reading the manifests in a bucket, in partitions.
    ReadManifests,
    /// Waiting for brokers to import remote segments, in partitions.
    Import,
    /// Reading the versions in a schema registry, in subjects.
    ReadSubjects,
    /// Looking up schemas by id, in versions.
    ReadSchemas,
    /// Writing to a schema registry, in registrations and deletions.
    ImportSchemas,
    /// Copying or comparing a mirror's records, in offsets.
    Mirror,
}

/// The progress of one [`Task`].
pub trait Progress {
    /// Adds completed units.
    fn advance(&self, units: u64);

    /// Sets the number of completed units.
    fn set(&self, units: u64);

    /// Ends the task.
    fn finish(&self);
}
