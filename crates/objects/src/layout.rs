//! Builds the object layout from a broker's settings, and loads its encryption keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_config::{EncryptionConfig, TieringConfig};
use ottla_tier::{Compression, DataKey, KeyRing, Layout, StoreError};
use ottla_tls::KeyWrapper;

/// The layout for these settings.
///
/// # Errors
/// A key pair cannot be loaded.
pub fn load_layout(config: &TieringConfig) -> Result<Layout, StoreError> {
    let mut layout = Layout::default();
    layout.key_prefix = config.key_prefix.clone();
    layout.chunk_bytes = config.chunk_bytes;
    layout.compression = match (config.compresses, config.skips_compressed) {
        (false, _) => Compression::Never,
        (true, true) => Compression::IfUncompressed,
        (true, false) => Compression::Always,
    };
    let fields = &mut layout.custom_fields;
    [fields.remote_size, fields.object_prefix, fields.object_key] = config.custom_fields;
    if let Some(encryption) = &config.encryption {
        layout.key_ring = Some(Arc::new(RsaKeyRing::load(encryption).map_err(StoreError::Failed)?));
    }
    Ok(layout)
}

#[derive(Debug)]
struct RsaKeyRing {
    active: String,
    pairs: BTreeMap<String, KeyWrapper>,
}

impl RsaKeyRing {
    fn load(config: &EncryptionConfig) -> Result<Self, String> {
        let pairs = config.pairs.iter().map(|(id, [public, private])| {
            Ok((id.clone(), KeyWrapper::load(public.as_ref(), private.as_ref())?))
        });
        Ok(Self { active: config.active.clone(), pairs: pairs.collect::<Result<_, String>>()? })
    }

    fn pair(&self, id: &str) -> Result<&KeyWrapper, String> {
        self.pairs
            .get(id)
            .ok_or_else(|| format!("key pair {id:?} is not in rsm.config.encryption.key.pairs"))
    }
}

impl KeyRing for RsaKeyRing {
    fn generate_key(&self) -> Result<DataKey, String> {
        let key = ottla_sys::random_bytes();
        let wrapped = self.pair(&self.active)?.wrap(&key).ok_or("RSA encryption failed")?;
        Ok(DataKey::new(
            key,
            ottla_sys::random_bytes(),
            format!("{}:{}", self.active, STANDARD.encode(wrapped)),
        ))
    }

    fn unwrap_key(&self, wrapped: &str) -> Result<[u8; 32], String> {
        let parsed =
            wrapped.split_once(':').and_then(|(id, text)| Some((id, STANDARD.decode(text).ok()?)));
        let (id, wrapped) = parsed.ok_or("the manifest's data key is corrupt")?;
        self.pair(id)?
            .unwrap_key(&wrapped)
            .ok_or_else(|| format!("key pair {id:?} does not decrypt the segment's data key"))
    }
}
