//! Encrypted segments. The conformance tests check the format with Aiven's plugin.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use futures_util::FutureExt as _;
use ottla_tier::{Compression, DataKey, KeyRing, Layout, verify_segment};

use crate::fixture::{Consumer, Fixture, partition};

/// Numbers its keys, and wraps a key as its number.
#[derive(Debug, Default)]
struct CountingKeys(AtomicU8);

impl KeyRing for CountingKeys {
    fn generate_key(&self) -> Result<DataKey, String> {
        let number = self.0.fetch_add(1, Ordering::Relaxed);
        Ok(DataKey::new([number; 32], [7; 32], number.to_string()))
    }

    fn unwrap_key(&self, wrapped: &str) -> Result<[u8; 32], String> {
        wrapped.parse().map(|number| [number; 32]).map_err(|_| "unknown key".to_owned())
    }
}

fn encrypted(compression: Compression) -> Fixture {
    let mut fixture = Fixture::new();
    (fixture.layout.chunk_bytes, fixture.layout.compression) = (100, compression);
    fixture.layout.key_ring = Some(Arc::new(CountingKeys::default()));
    fixture.append(Some(1), 200);
    fixture.end_transaction(1, false);
    fixture.roll();
    fixture.tier();
    fixture
}

#[test]
fn segment_is_readable_only_with_its_key() {
    for compression in [Compression::Never, Compression::Always] {
        let mut fixture = encrypted(compression);
        assert!(
            fixture
                .remote
                .objects
                .borrow()
                .values()
                .all(|it| !it.windows(8).any(|it| it == b"xxxxxxxx"))
        );
        let read = Consumer::with_layout(1 << 20, fixture.layout.clone())
            .read(&mut fixture, 0, 1 << 20)
            .unwrap();
        assert!(
            read.to_bytes().windows(200).any(|it| it == [b'x'; 200]) && read.aborted.len() == 1
        );
        let error =
            Consumer::with_layout(1 << 20, Layout::default()).read(&mut fixture, 0, 1).unwrap_err();
        assert!(matches!(error, ottla_tier::ReadError::KeyUnavailable { .. }), "{error}");
    }
}

#[test]
fn every_chunk_has_its_own_nonce_and_every_changed_byte_is_detected() {
    let fixture = encrypted(Compression::Never);
    let segment = fixture.segments().iter().next().unwrap().clone();
    let objects = fixture.remote.objects.borrow().clone();
    let log = &objects[&fixture.layout.keys(&partition(), &segment).log()];
    assert_eq!(
        log.chunks(128).map(|chunk| &chunk[..12]).collect::<BTreeSet<_>>().len(),
        log.len().div_ceil(128)
    );
    let verify = || {
        verify_segment(&segment, &partition(), &fixture.layout, &fixture.remote)
            .now_or_never()
            .unwrap()
    };
    assert_eq!(verify(), Ok(()));
    for (key, object) in &objects {
        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 1;
            fixture.remote.objects.borrow_mut().insert(key.clone(), changed.into());
            assert!(verify().is_err(), "byte {at} of {key}");
        }
        fixture.remote.objects.borrow_mut().insert(key.clone(), object.clone());
    }
}
