//! Random cluster and directory IDs.

use std::io::Read;

use ottla_types::Uuid;

/// A random ID that is not reserved and whose string form does not start with a dash.
///
/// # Errors
/// Fails if `/dev/urandom` cannot be read.
pub fn random_uuid() -> std::io::Result<Uuid> {
    let mut source = std::fs::File::open("/dev/urandom")?;
    loop {
        let mut bytes = [0; 16];
        source.read_exact(&mut bytes)?;
        let uuid = Uuid::from_random(bytes);
        if let Some(uuid) = uuid.filter(|uuid| !uuid.to_string().starts_with('-')) {
            return Ok(uuid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_uuids_are_distinct() {
        let (one, two) = (random_uuid().unwrap(), random_uuid().unwrap());
        assert_ne!(one, two);
        assert_eq!(one.to_string().len(), 22);
    }
}
