//! The allocator of the `chinwag` binary. It is named here because every allocation passes through the crate that names it, and
//! the binary's own crate is not optimized in every profile.

/// A member allocates for every message, and with this a tenth of its CPU time is saved.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns to the system the memory that is free, of what this thread has allocated. By itself mimalloc does so only while it
/// is busy.
#[expect(unsafe_code, reason = "the library has no safe way to ask for it")]
pub fn release_memory() {
    // SAFETY: it takes no pointer, and any thread may call it at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

/// mimalloc's `mi_option_purge_delay`, which the crate does not name: for so many milliseconds memory that was freed is kept.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

/// Keeps freed memory for five seconds, and not for ten milliseconds, unless `MIMALLOC_PURGE_DELAY` says otherwise. What a busy member
/// has handed to its tables it needs again by then, and the system would have to find and clear every page anew.
/// To be called before a second thread is started.
#[expect(unsafe_code, reason = "the library has no safe way to set it")]
pub fn keep_freed_memory() {
    // SAFETY: it sets a number that mimalloc reads without a lock; it is right with either value.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, 5000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(unsafe_code, reason = "the library has no safe way to ask for it")]
    fn purge_delay_option_changes_from_default() {
        // SAFETY: it reads a number.
        let delay = || unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) };
        assert_eq!(delay(), 10);
        keep_freed_memory();
        assert_eq!(delay(), 5000);
    }
}
