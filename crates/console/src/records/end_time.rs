//! Finds the offset at which a scan with an end time can stop.
//!
//! ListOffsets returns the first entry after that time. It may be a transaction marker, which has the broker's time, or
//! a record that is out of order. Earlier records can follow either, so the batches after it are checked.

use ottla_client::Client;
use ottla_types::{Offset, PartitionIndex};

use super::ScanLimiter;
use super::fetch::{FETCH_BYTES_MIN, fetch};

const FETCHES_MAX: usize = 4;
/// The scan stops after this many batches in a row, if they begin after the end time.
const LATER_BATCHES_MIN: usize = 3;

/// An offset in `first_later..=end`. It is `end` unless the log shows that the records after it are later.
pub(crate) async fn find_stop(
    client: &Client,
    limiter: &ScanLimiter,
    topic: &str,
    partition: PartitionIndex,
    first_later: u64,
    end: u64,
    until_ms: i64,
) -> u64 {
    let mut next = first_later;
    let mut later_batches = 0;

    for _ in 0..FETCHES_MAX {
        // The scan reports the error, if it lasts.
        let Ok(fetched) =
            fetch(client, topic, partition, Offset(next), FETCH_BYTES_MIN, false).await
        else {
            break;
        };
        limiter.pace(fetched.batches.size()).await;

        for batch in fetched.batches.map_while(Result::ok) {
            let header = batch.header();
            next = next.max(batch.next_offset().0);

            if header.attributes.is_control() {
                continue;
            }

            // The base timestamp is that of the first record, unless the broker or compaction has set a time.
            if header.base_timestamp.min(header.max_timestamp).0 <= until_ms {
                later_batches = 0;
            } else {
                later_batches += 1;
            }
        }

        if next >= end || later_batches >= LATER_BATCHES_MIN {
            return next.min(end);
        }
    }
    end
}
