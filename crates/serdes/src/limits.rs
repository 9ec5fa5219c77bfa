//! The limits on schemas and on the work done with them.

use crate::TooComplex;

/// The longest text of one schema.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// The longest total text of a schema's direct and indirect imports.
pub const IMPORTED_BYTES_MAX: usize = 4 << 20;
/// The most direct and indirect imports of a schema.
pub const IMPORTS_MAX: usize = 500;
/// The deepest nesting in a schema's text or in a payload.
pub const DEPTH_MAX: usize = 100;
/// The stack size of a thread that calls this crate. It is enough for any input, also in an unoptimized build.
pub const STACK_BYTES_MIN: usize = 8 << 20;

const COMPARISON_STEPS: u64 = 5_000_000;
const PAYLOAD_STEPS_MIN: u64 = 10_000;
const PAYLOAD_STEPS_PER_BYTE: u64 = 64;

/// The work that may still be done. A step is about one node of a schema, or 64 bytes of text.
#[derive(Debug)]
pub struct Budget {
    steps: u64,
}

impl Budget {
    /// A budget of this many steps.
    pub fn new(steps: u64) -> Self {
        Self { steps }
    }

    /// The budget for all comparisons of one request.
    pub fn for_comparisons() -> Self {
        Self::new(COMPARISON_STEPS)
    }

    /// The budget for validating one payload, which is linear in its size.
    pub fn for_payload(payload_bytes: usize) -> Self {
        let steps = (payload_bytes as u64).saturating_mul(PAYLOAD_STEPS_PER_BYTE);
        Self::new(steps.saturating_add(PAYLOAD_STEPS_MIN))
    }

    /// The steps that are left.
    pub fn remaining(&self) -> u64 {
        self.steps
    }

    /// Takes `steps` from the budget.
    ///
    /// # Errors
    /// Fails, and empties the budget, if fewer are left.
    pub fn spend(&mut self, steps: usize) -> Result<(), TooComplex> {
        let left = self.steps.checked_sub(steps as u64);
        self.steps = left.unwrap_or(0);
        left.map(drop).ok_or(TooComplex)
    }
}
