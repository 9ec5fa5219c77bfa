//! Random bytes from the operating system.

/// Returns `N` random bytes, suitable for cryptography.
///
/// # Panics
/// If the operating system cannot provide random bytes, without which no id can be generated.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    #[cfg(feature = "simulation")]
    if let Some(scheduler) = crate::threads::current_scheduler() {
        return [(); N].map(|()| scheduler.random_byte());
    }
    let mut bytes = [0; N];
    let mut filled = 0;
    while filled < N {
        let rest = bytes.get_mut(filled..).unwrap_or_default();
        match rustix::rand::getrandom(rest, rustix::rand::GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => panic!("failed to get random bytes from the operating system: {error}"),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    #[test]
    fn consecutive_calls_return_different_bytes() {
        assert_ne!(super::random_bytes::<16>(), super::random_bytes::<16>());
    }
}
