//! The global allocator, mimalloc, and its controls.

/// A node allocates for every message, and mimalloc saves a tenth of its CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns the calling thread's free memory to the operating system. By itself, mimalloc does so only while
/// the program is allocating.
#[expect(unsafe_code, reason = "the library has no safe way to ask for it")]
pub(crate) fn release_memory() {
    // SAFETY: `mi_collect` takes no pointer, and any thread may call it at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

/// mimalloc's `mi_option_purge_delay`, for which the bindings have no constant: how many milliseconds freed
/// memory is kept.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

/// Allows or forbids the allocator to save CPU time at the cost of memory.
pub(crate) fn allow_overhead(is_allowed: bool) {
    keep_freed_memory(is_allowed);
    allow_huge_pages(is_allowed);
}

/// Makes the allocator keep freed memory for five seconds, or else for its default of ten milliseconds. Does nothing
/// if `MIMALLOC_PURGE_DELAY` is set.
///
/// A busy node needs the memory of a flushed memtable again within five seconds, and the kernel would otherwise
/// have to map and zero every page again.
#[expect(unsafe_code, reason = "the library has no safe way to set it")]
fn keep_freed_memory(is_kept: bool) {
    // SAFETY: the call sets an aligned integer that mimalloc reads without a lock, and either value is valid.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, if is_kept { 5000 } else { 10 }) }
}

/// Allows or forbids transparent huge pages for the memory that this process touches from now on. Does nothing
/// if they were forbidden before the first call, for example by `MIMALLOC_ALLOW_THP=0`.
#[cfg(target_os = "linux")]
fn allow_huge_pages(is_allowed: bool) {
    use std::sync::LazyLock;

    use nix::sys::prctl::{get_thp_disable, set_thp_disable};

    static WERE_ALLOWED: LazyLock<bool> = LazyLock::new(|| get_thp_disable() == Ok(false));
    if *WERE_ALLOWED && let Err(error) = set_thp_disable(!is_allowed) {
        tracing::debug!(%error, "cannot change the use of transparent huge pages");
    }
}

/// Does nothing, because only Linux has transparent huge pages.
#[cfg(not(target_os = "linux"))]
fn allow_huge_pages(_is_allowed: bool) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(unsafe_code, reason = "the library has no safe way to ask for it")]
    fn purge_delay_option_changes_from_default() {
        // SAFETY: the call only reads an integer.
        let delay = || unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) };
        assert_eq!(delay(), 10);
        keep_freed_memory(true);
        assert_eq!(delay(), 5000);
        keep_freed_memory(false);
        assert_eq!(delay(), 10);
    }
}
