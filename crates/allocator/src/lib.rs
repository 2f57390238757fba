//! The allocator of the `chinwag` binary. It is named here because every allocation passes through the crate that names it, and
//! the binary's own crate is not optimized in every profile.

/// A member allocates for every message, and with this a tenth of its CPU time is saved.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns to the system the memory that is free, of what this thread has allocated. By itself mimalloc does so only while it
/// is busy.
#[expect(unsafe_code, reason = "the library has no safe way to ask for it")]
pub fn give_back() {
    // SAFETY: it takes no pointer, and any thread may call it at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
