//! Read-only memory-mapped files. Truncating a file while it is mapped does not crash the process.
//!
//! The kernel raises SIGBUS, which is normally fatal, for a read past the end of a mapped file or one that hits a disk
//! error. Here a signal handler replaces the page with zeros instead, so callers must treat the content as a hint.
//! Signals for other addresses are forwarded to the previous handler.
//!
//! Do not use this module for writing, or for data that must be read correctly.

#![allow(
    unsafe_code,
    reason = "memory mapping and a signal handler; each call has a SAFETY comment"
)]

use std::fs::File;
use std::io;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
use self::linux::Mapping;

/// A memory-mapped file. Parts that were truncated after mapping read as zeros.
#[derive(Debug)]
pub struct MappedFile {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    mapping: Mapping,
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    unsupported: std::convert::Infallible,
}

impl MappedFile {
    /// Maps the first `len` bytes of a file. Returns `None` if the length is zero, too many files are already mapped
    /// ([`MappedFile::MOST`]), or the platform is not supported; the caller should then read the file instead.
    ///
    /// # Errors
    /// A system call failed.
    pub fn map(file: &File, len: usize) -> io::Result<Option<Self>> {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        return Ok(Mapping::new(file, len)?.map(|mapping| Self { mapping }));
        #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
        {
            let _ = (file, len);
            Ok(None)
        }
    }

    /// Maximum number of files that this process may map at a time; the kernel allows 65,530 mappings.
    pub const MOST: usize = 8192;

    /// Number of mapped bytes.
    #[allow(clippy::len_without_is_empty, reason = "a mapping is never empty")]
    #[inline]
    pub fn len(&self) -> usize {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        return self.mapping.len();
        #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
        match self.unsupported {}
    }

    /// Copies the bytes at offset `at` into `out`. Returns false and copies nothing if the range is not fully mapped.
    #[must_use]
    #[allow(
        clippy::inline_always,
        reason = "a binary search calls this a dozen times for a few bytes each"
    )]
    #[inline(always)]
    pub fn copy_to(&self, at: usize, out: &mut [u8]) -> bool {
        let in_bounds = at.checked_add(out.len()).is_some_and(|end| end <= self.len());
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        if in_bounds {
            self.mapping.copy_to(at, out);
        }
        in_bounds
    }
}

const WORD: usize = size_of::<u32>();

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod linux {
    use std::fs::File;
    use std::io;
    use std::mem::MaybeUninit;
    use std::ptr;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Mutex, OnceLock, PoisonError};

    use memmap2::{MmapOptions, MmapRaw};

    use super::{MappedFile, WORD};

    /// A mapping that is registered with the signal handler.
    #[derive(Debug)]
    pub(super) struct Mapping {
        map: MmapRaw,
        slot: usize,
    }

    impl Mapping {
        pub(super) fn new(file: &File, len: usize) -> io::Result<Option<Self>> {
            if len == 0 {
                return Ok(None);
            }
            install_sigbus_handler()?;
            let Some(slot) = claim_slot() else { return Ok(None) };
            let map = match MmapOptions::new().len(len).map_raw_read_only(file) {
                Ok(map) => map,
                Err(error) => {
                    release_slot(slot);
                    return Err(error);
                }
            };
            let start = map.as_ptr().addr();
            // Round up to a whole page: the kernel maps whole pages, so the handler must cover all of the last one.
            slot_range(slot)
                .end
                .store(start + len.next_multiple_of(page_size()), Ordering::Relaxed);
            slot_range(slot).start.store(start, Ordering::Release);
            Ok(Some(Self { map, slot }))
        }

        #[inline]
        pub(super) fn len(&self) -> usize {
            self.map.len()
        }

        /// The caller must have checked the bounds.
        #[allow(
            clippy::inline_always,
            reason = "a binary search calls this a dozen times for a few bytes each"
        )]
        #[inline(always)]
        #[expect(clippy::host_endian_bytes, reason = "the bytes are copied in memory order")]
        pub(super) fn copy_to(&self, at: usize, out: &mut [u8]) {
            let mut words = at.next_multiple_of(WORD)..;
            let (before, rest) = out.split_at_mut((words.start - at).min(out.len()));
            let (aligned, after) = rest.as_chunks_mut::<WORD>();
            for (dest, at) in before.iter_mut().zip(at..) {
                *dest = self.read_byte(at);
            }
            for dest in aligned {
                *dest = self.read_u32(words.start).to_ne_bytes();
                words.start += WORD;
            }
            for (dest, at) in after.iter_mut().zip(words) {
                *dest = self.read_byte(at);
            }
        }

        #[inline]
        fn read_byte(&self, at: usize) -> u8 {
            assert!(at < self.map.len(), "byte is outside the mapping");
            // SAFETY: as in `word`.
            unsafe { self.map.as_ptr().add(at).read_volatile() }
        }

        #[inline]
        fn read_u32(&self, at: usize) -> u32 {
            assert!(
                at + WORD <= self.map.len() && at.is_multiple_of(WORD),
                "word is unaligned or outside the mapping"
            );
            // SAFETY: the word is inside the mapping, which lives as long as `self`, and is aligned because the mapping
            // is page-aligned. Another process may write to the file concurrently, so the read is volatile and no
            // reference is created: the value may be old, new or torn, and any bit pattern is a valid `u32`. If the
            // page is gone, the SIGBUS handler maps zeros there and the read is retried.
            unsafe { self.map.as_ptr().add(at).cast::<u32>().read_volatile() }
        }
    }

    impl Drop for Mapping {
        fn drop(&mut self) {
            // Unregister before unmapping, after which the system may reuse the addresses.
            release_slot(self.slot);
        }
    }

    /// The address range of a mapping; a start of 0 marks an unused slot.
    struct AddressRange {
        start: AtomicUsize,
        end: AtomicUsize,
    }

    static RANGES: [AddressRange; MappedFile::MOST] =
        [const { AddressRange { start: AtomicUsize::new(0), end: AtomicUsize::new(0) } };
            MappedFile::MOST];

    fn slot_range(slot: usize) -> &'static AddressRange {
        RANGES.get(slot).expect("slot is within the table")
    }

    /// The free slots: the released ones, and all slots from `next_unused` on.
    struct FreeSlots {
        released: Vec<usize>,
        next_unused: usize,
    }

    static FREE_SLOTS: Mutex<FreeSlots> =
        Mutex::new(FreeSlots { released: Vec::new(), next_unused: 0 });

    fn claim_slot() -> Option<usize> {
        let mut free = FREE_SLOTS.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(slot) = free.released.pop() {
            return Some(slot);
        }
        let slot = free.next_unused;
        (slot < MappedFile::MOST).then(|| {
            free.next_unused += 1;
            slot
        })
    }

    fn release_slot(slot: usize) {
        slot_range(slot).start.store(0, Ordering::Release);
        FREE_SLOTS.lock().unwrap_or_else(PoisonError::into_inner).released.push(slot);
    }

    fn is_mapped(address: usize) -> bool {
        RANGES.iter().any(|range| {
            let start = range.start.load(Ordering::Acquire);
            start != 0 && (start..range.end.load(Ordering::Relaxed)).contains(&address)
        })
    }

    fn page_size() -> usize {
        rustix::param::page_size()
    }

    static PREVIOUS_HANDLER: OnceLock<libc::sigaction> = OnceLock::new();

    /// Installs the handler, unless it is already installed.
    fn install_sigbus_handler() -> io::Result<()> {
        static INSTALLED: Mutex<bool> = Mutex::new(false);
        let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
        if *installed {
            return Ok(());
        }

        let handler: extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void) =
            on_bus_error;
        let mut previous = MaybeUninit::<libc::sigaction>::uninit();
        // SAFETY: both pointers refer to locals. The first call initializes `previous` on success, and it is read only
        // then. The new action is zeroed, which is valid for its fields, and then filled in. The handler makes only
        // async-signal-safe calls, on the alternate stack if the thread has one.
        unsafe {
            if libc::sigaction(libc::SIGBUS, ptr::null(), previous.as_mut_ptr()) != 0 {
                return Err(io::Error::last_os_error());
            }
            PREVIOUS_HANDLER.get_or_init(|| previous.assume_init());
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handler as libc::sighandler_t;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            if libc::sigaction(libc::SIGBUS, &raw const action, ptr::null_mut()) != 0 {
                return Err(io::Error::last_os_error());
            }
        }

        *installed = true;
        Ok(())
    }

    extern "C" fn on_bus_error(
        signal: libc::c_int,
        info: *mut libc::siginfo_t,
        context: *mut libc::c_void,
    ) {
        // SAFETY: the kernel passes a valid `info` to an SA_SIGINFO handler, and for SIGBUS it contains an address.
        let address = unsafe { (*info).si_addr() }.addr();
        if is_mapped(address) && map_zero_page(address) {
            return;
        }
        forward_signal(signal, info, context);
    }

    /// Replaces a mapped page that can no longer be read with a page of zeros.
    fn map_zero_page(address: usize) -> bool {
        let page = address - address % page_size();
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
        // SAFETY: the page belongs to one of this module's mappings that the interrupted thread is reading, so it is
        // neither unmapped nor used for anything else, and it holds no Rust value. mmap is a plain system call without
        // user-space state, and errno is restored for the interrupted code.
        unsafe {
            let errno = *libc::__errno_location();
            let page = ptr::without_provenance_mut(page);
            let result = libc::mmap(page, page_size(), libc::PROT_READ, flags, -1, 0);
            *libc::__errno_location() = errno;
            result != libc::MAP_FAILED
        }
    }

    /// Calls the previous handler, or restores the default action.
    fn forward_signal(signal: libc::c_int, info: *mut libc::siginfo_t, context: *mut libc::c_void) {
        let previous = PREVIOUS_HANDLER.get();
        let handler = previous.map_or(libc::SIG_DFL, |previous| previous.sa_sigaction);
        // SAFETY: `handler` is the function that was registered with the kernel, and gets the arguments that the kernel
        // would pass. Without a handler the default action is restored, so the faulting instruction faults again and
        // kills the process.
        unsafe {
            match (handler, previous) {
                (libc::SIG_DFL | libc::SIG_IGN, _) | (_, None) => {
                    libc::signal(signal, libc::SIG_DFL);
                }
                (handler, Some(previous)) if previous.sa_flags & libc::SA_SIGINFO != 0 => {
                    type Handler =
                        extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void);
                    std::mem::transmute::<libc::sighandler_t, Handler>(handler)(
                        signal, info, context,
                    );
                }
                (handler, Some(_)) => {
                    type Handler = extern "C" fn(libc::c_int);
                    std::mem::transmute::<libc::sighandler_t, Handler>(handler)(signal);
                }
            }
        }
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn create_test_file(name: &str, content: &[u8]) -> (std::path::PathBuf, File) {
        let name = format!("ottla-sys-map-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let mut file =
            File::options().read(true).write(true).create(true).truncate(true).open(&path).unwrap();
        file.write_all(content).unwrap();
        (path, file)
    }

    fn read_four_bytes(map: &MappedFile, at: usize) -> Option<[u8; 4]> {
        let mut out = [9; 4];
        map.copy_to(at, &mut out).then_some(out)
    }

    #[test]
    fn mapping_returns_the_file_content() {
        let content: Vec<u8> = (0..=255).cycle().take(9_999).collect();
        let (path, file) = create_test_file("read", &content);
        let map = MappedFile::map(&file, content.len()).unwrap().unwrap();
        assert_eq!(map.len(), content.len());
        for at in [0, 1, 2, 3, 4, 4_095, 9_979, 9_990] {
            for len in 0..24 {
                let mut out = vec![0; len];
                let in_bounds = map.copy_to(at, &mut out);
                assert_eq!(in_bounds, at + len <= content.len(), "{at}, {len}");
                assert!(!in_bounds || content.get(at..at + len) == Some(&out), "{at}, {len}");
            }
        }
        assert!(!map.copy_to(usize::MAX - 3, &mut [0; 4]), "an offset that overflows");
        assert!(MappedFile::map(&file, 0).unwrap().is_none());
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn truncated_pages_read_as_zeros() {
        let (path, file) = create_test_file("cut", &[7; 20_000]);
        let map = MappedFile::map(&file, 20_000).unwrap().unwrap();
        file.set_len(5_000).unwrap();
        assert_eq!(read_four_bytes(&map, 4_000), Some([7; 4]));
        assert_eq!(read_four_bytes(&map, 16_384), Some([0; 4]), "this read raised SIGBUS");
        // Read truncated pages from several threads at once.
        std::thread::scope(|scope| {
            for offset in [8_192, 12_288, 8_196, 12_292] {
                let map = &map;
                scope.spawn(move || assert_eq!(read_four_bytes(map, offset), Some([0; 4])));
            }
        });
        file.set_len(0).unwrap();
        assert_eq!(read_four_bytes(&map, 0), Some([0; 4]));
        drop(map);
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn mappings_are_limited_and_slots_are_reused() {
        let (path, file) = create_test_file("many", &[1; 4_096]);
        let all: Vec<_> =
            (0..MappedFile::MOST).map_while(|_| MappedFile::map(&file, 4_096).unwrap()).collect();
        // Other tests of this process may have mapped some files.
        assert!(all.len() + 8 > MappedFile::MOST);
        drop(all);
        assert!(MappedFile::map(&file, 4_096).unwrap().is_some());
        std::fs::remove_file(path).unwrap();
    }
}
