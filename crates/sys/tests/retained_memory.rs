//! In a process of its own, because it changes the allocator's settings and measures the whole process.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

#[test]
fn large_blocks_are_not_retained() {
    let resident = || ottla_sys::process_usage().unwrap().resident_bytes;
    ottla_sys::limit_retained_memory();
    let before = resident();
    // By default, freeing the first block raises the thresholds, so that the second one stays resident.
    for _ in 0..2 {
        drop(std::hint::black_box(vec![1_u8; 24 << 20]));
    }
    assert!(resident() < before + (12 << 20), "{} after {before}", resident());
}
