//! Uses the public items of the embeddable crates the way programs written for each release do. The test passes if this
//! file compiles.
//!
//! A compile error here is a breaking API change. Restore the item, as a deprecated alias if it was renamed.
#![allow(
    warnings,
    deprecated,
    unused,
    irrefutable_let_patterns,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "the lines are generated"
)]

macro_rules! works {
    ($item:item) => {
        const _: () = { $item };
    };
}

include!("../released/0.1.0/api.txt");
include!("../released/0.1.1/api.txt");
include!("../released/0.1.2/api.txt");
