//! Classifies errors by who is responsible for them.

/// Who or what is responsible for an error. This determines where it is reported: a client's own mistakes go to that
/// client, and everything else to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorOrigin {
    /// A client or another node sent a request that was rejected, and must correct or retry it. This node is healthy.
    Client,
    /// The operator must act: free disk space, restore files or change a setting.
    Operator,
    /// The disk failed or lost data.
    Disk,
    /// A bug in Ottla.
    Bug,
}
