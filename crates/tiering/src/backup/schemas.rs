//! Keeps a copy of `_schemas` beside the backup, whichever registry writes the topic. Without it, restored records could
//! not be decoded.

mod topic;

use ottla_client::{Client, Consumer};
use ottla_config::TopicTieringConfig;
use ottla_metadata::{ClusterImage, ConfigResource};
use ottla_metrics::table;
use ottla_tier::{
    METADATA_TOPIC, ObjectStore as _, SchemasBackup, SchemasHeader, SchemasRecord, Upload as _,
};
use ottla_types::{MonoTime, Offset, Timestamp};

use self::topic::{POLL_TIMEOUT, consumer_at, find_loss, look_up_state};
use super::{CHECK_INTERVAL, Error, backup_key, connect, get_if_exists};
use crate::context::Context;
use crate::store::MeteredUpload;

const TOPIC: &str = SchemasBackup::TOPIC;

pub(super) async fn run(context: &Context) {
    let interval = context.config().backup_interval;
    let mut writer = Writer::default();

    while !interval.is_zero() {
        tokio::time::sleep(interval.min(CHECK_INTERVAL)).await;

        let key = copy_key(context, &context.node.image.load());
        if key != writer.key {
            writer = Writer { key, ..Writer::default() };
        }

        if let Err(error) = writer.update(context).await {
            // A failed upload may have taken effect, and the broker's credentials may have changed.
            writer = Writer::default();
            context.node.metrics.counter(&table::TIER_BACKUP_ERRORS, &[]).add(1);
            context.warn("failed to save _schemas in remote storage; will retry", &TOPIC, &*error);
        }
    }
}

/// Returns `None` unless this broker is responsible for the backup, and the topic can be a registry's.
fn copy_key(context: &Context, image: &ClusterImage) -> Option<String> {
    backup_key(context, image)?;

    let topic = image.topic(TOPIC)?;
    let configs = image.config(&ConfigResource::topic(TOPIC));
    if topic.partitions.len() != 1 || configs.is_some_and(|it| TopicTieringConfig::is_enabled(it)) {
        return None;
    }
    Some(SchemasBackup::key(&context.layout.key_prefix, image.topic(METADATA_TOPIC)?.id, topic.id))
}

#[derive(Default)]
struct Writer {
    key: Option<String>,
    client: Option<Client>,
    /// The header of the copy in the store, if there is one.
    stored: Option<SchemasHeader>,
    /// When `stored` is read again. A former writer's upload may arrive late, and replace a newer copy.
    stored_expires: MonoTime,
    /// The largest timestamp in any remote segment, when the copy was last written or confirmed.
    covered: Option<Timestamp>,
}

impl Writer {
    async fn update(&mut self, context: &Context) -> Result<(), Error> {
        let Some(key) = self.key.clone() else { return Ok(()) };
        let client = match self.client.clone() {
            Some(client) => client,
            None => self.client.insert(connect(context, &context.node.image.load_full())?).clone(),
        };

        // In this order, the topic has the schemas of all these segments.
        let newest = newest_remote_timestamp(context);
        let current = look_up_state(context, &client).await?;

        let is_saved = |stored: Option<SchemasHeader>| {
            stored.is_some_and(|stored| stored.has_same_state(&current))
        };
        if !is_saved(self.stored) || self.stored_expires <= context.node.clock.now() {
            context.store_check.identify(context).await?;
            self.stored = download_header(context, &key).await?;
            self.stored_expires = context.node.clock.now().after(context.config().backup_interval);
        }

        if !is_saved(self.stored) {
            if let Some(stored) = &self.stored
                && let Some(loss) = find_loss(&client, stored, &current).await?
            {
                let advice =
                    "if its records are lost for good, move the object away to get a new copy";
                return Err(format!("not replacing {key}, because {loss}; {advice}").into());
            }

            upload(context, &key, client, &current).await?;
            self.stored = Some(current);
        } else if newest != self.covered {
            let key = SchemasBackup::confirmation_key(&key);
            context.store.put(&key, current.encode().into()).await?;
        }

        self.covered = newest;
        Ok(())
    }
}

fn newest_remote_timestamp(context: &Context) -> Option<Timestamp> {
    let consumed = context.metadata.consumed.read();
    let last_segments = consumed.catalog.partitions().filter_map(|(_, it)| it.iter().next_back());

    last_segments.map(|it| it.max_timestamp).max()
}

/// An unreadable header is an error, because the copy may be a newer release's, or have schemas that the topic has lost.
async fn download_header(context: &Context, key: &str) -> Result<Option<SchemasHeader>, Error> {
    let range = 0..SchemasHeader::BYTES as u64;
    let Some(start) = get_if_exists(context, key, Some(range)).await? else { return Ok(None) };

    let header = SchemasHeader::decode(&start).map_err(|reason| {
        format!("not replacing {key}, because {reason}; move it away to get a new copy")
    })?;
    Ok(Some(header))
}

/// Streams the topic to the store. The old copy stays until the new one is complete.
async fn upload(
    context: &Context,
    key: &str,
    client: Client,
    header: &SchemasHeader,
) -> Result<(), Error> {
    let mut upload = context.store.start_upload(key);
    upload.write(header.encode().into()).await?;
    let records = write_records(context, &mut upload, client, header).await?;
    upload.write(SchemasBackup::encode_trailer(records).into()).await?;

    if copy_key(context, &context.node.image.load()).as_deref() != Some(key) {
        return Err("another broker has become responsible, or the topic was deleted".into());
    }
    Ok(upload.finish().await?)
}

/// Returns the number of records.
async fn write_records(
    context: &Context,
    upload: &mut MeteredUpload,
    client: Client,
    header: &SchemasHeader,
) -> Result<usize, Error> {
    let timeout = client.options().api_timeout;
    let mut consumer = consumer_at(client, Offset(header.start_offset));

    // Reads to the latest high watermark, because compaction may have replaced a record with one after `end_offset`.
    let is_complete = |consumer: &Consumer| {
        consumer.is_at_end() && consumer.positions().all(|(.., next)| next.0 >= header.end_offset)
    };

    let mut count = 0;
    let mut deadline = context.node.clock.now().after(timeout);
    while !is_complete(&consumer) {
        if deadline < context.node.clock.now() {
            return Err(format!("timed out reading {TOPIC}").into());
        }

        let mut lines = Vec::new();
        for record in consumer.poll(POLL_TIMEOUT).await? {
            lines.extend(SchemasRecord::new(record.offset, record.key, record.value).encode());
            count += 1;
        }

        if !lines.is_empty() {
            upload.write(lines.into()).await?;
            deadline = context.node.clock.now().after(timeout);
        }
    }
    Ok(count)
}
