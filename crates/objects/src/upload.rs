//! Writes an object with one request or, if it is large, in parts of equal size.

use bytes::Bytes;
use object_store::{
    MultipartUpload, ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload,
};
use ottla_tier::{StoreError, Upload};
use tokio::task::JoinSet;

use crate::Bucket;
use crate::errors::{parse_key, to_failure};

/// The number of parts of one object that are sent at once. One more is being filled.
const CONCURRENT_PARTS: usize = 3;

/// An object that is being written. Dropping it aborts the upload.
#[derive(Debug)]
pub struct BucketUpload {
    bucket: Bucket,
    key: String,
    /// The pieces of the next part, and their size.
    part: Vec<Bytes>,
    part_bytes: usize,
    written: u64,
    multipart: Option<Box<dyn MultipartUpload>>,
    sending: JoinSet<object_store::Result<()>>,
}

impl BucketUpload {
    pub(crate) fn new(bucket: Bucket, key: &str) -> Self {
        Self {
            bucket,
            key: key.to_owned(),
            part: Vec::new(),
            part_bytes: 0,
            written: 0,
            multipart: None,
            sending: JoinSet::new(),
        }
    }

    fn take_part(&mut self) -> PutPayload {
        self.part_bytes = 0;
        self.part.drain(..).collect()
    }

    async fn send_part(&mut self) -> Result<(), StoreError> {
        self.wait_until_sending_at_most(CONCURRENT_PARTS - 1).await?;
        let part = self.take_part();
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => {
                self.bucket.check_directory().await?;
                let path = parse_key(&self.key)?;
                let options = PutMultipartOptions::from(self.bucket.attributes.clone());
                let started = self.bucket.store.put_multipart_opts(&path, options).await;
                none.insert(started.map_err(|error| to_failure(&error))?)
            }
        };
        self.sending.spawn(multipart.put_part(part));
        Ok(())
    }

    async fn wait_until_sending_at_most(&mut self, parts: usize) -> Result<(), StoreError> {
        while parts < self.sending.len()
            && let Some(sent) = self.sending.join_next().await
        {
            let sent = sent.map_err(|error| StoreError::Failed(error.to_string()))?;
            sent.map_err(|error| to_failure(&error))?;
        }
        Ok(())
    }
}

impl Upload for BucketUpload {
    async fn write(&mut self, mut bytes: Bytes) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            if self.part_bytes == self.bucket.part_bytes {
                self.send_part().await?;
            }
            let fitting = bytes.split_to(bytes.len().min(self.bucket.part_bytes - self.part_bytes));
            self.part_bytes += fitting.len();
            self.written += fitting.len() as u64;
            self.part.push(fitting);
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<(), StoreError> {
        let path = parse_key(&self.key)?;
        self.bucket.check_directory().await?;

        if self.multipart.is_none() {
            let bytes = self.take_part();
            let options = PutOptions::from(self.bucket.attributes.clone());
            let put = self.bucket.store.put_opts(&path, bytes, options).await;
            put.map_err(|error| to_failure(&error))?;
            // The directory may have been unmounted since the last check.
            return self.bucket.check_directory().await;
        }

        self.send_part().await?;
        self.wait_until_sending_at_most(0).await?;

        let multipart = self.multipart.as_mut().expect("a part was sent");
        if let Err(error) = multipart.complete().await {
            // The response may have been lost, and the key belongs to this upload alone.
            // A file, however, is visible before it is durable.
            let is_complete = !self.bucket.is_directory()
                && self
                    .bucket
                    .store
                    .head(&path)
                    .await
                    .is_ok_and(|object| object.size == self.written);
            if !is_complete {
                return Err(to_failure(&error));
            }
        }

        self.multipart = None;
        self.bucket.check_directory().await
    }
}

impl Drop for BucketUpload {
    fn drop(&mut self) {
        if let Some((mut multipart, runtime)) =
            self.multipart.take().zip(tokio::runtime::Handle::try_current().ok())
        {
            // Parts of an unfinished upload are billed. If this fails too, only a lifecycle rule removes them.
            runtime.spawn(async move { multipart.abort().await });
        }
    }
}
