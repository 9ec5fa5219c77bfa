//! The text form of `ottla migrate rehearse`.

use ottla_admin::migrate::Rehearsal;
use ottla_cli_support::pluralize;

use crate::output::{Render, Text};

impl Render for Rehearsal {
    fn text(&self, text: &mut Text) {
        if let Some(end) = self.metadata_end_offset {
            text.field(
                "metadata log",
                format!("read up to offset {end}; {}", pluralize(self.topics, "topic")),
            );
        }
        let partitions = pluralize(self.internal_partitions, "partition");
        text.field("internal topics", format!("{} records in {partitions}", self.internal_records));
        text.field(
            "other topics",
            format!("{} in message format 2", pluralize(self.other_segments, "segment")),
        );

        if self.unchecked_directories == 0 {
            text.line("Ottla understands all of it.");
        } else {
            text.line(format!(
                "Not checked: {} of this broker's log directories. Pass all of log.dirs.",
                self.unchecked_directories
            ));
        }
    }
}
