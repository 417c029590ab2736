//! Tunes the glibc allocator for commands that must use little memory. This is the only `unsafe` code, because no safe
//! interface offers these settings.
//!
//! By default each thread gets its own heap, which retains large freed buffers. After a few snapshots, `backup follow`
//! would hold three times the memory that it uses. Shared heaps make listing keys 10% slower, so they are not the
//! default.

/// Makes the process return freed memory to the system from now on. New threads share the heaps that exist.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "`mallopt` takes no pointer, and only sets limits")]
pub fn return_freed_memory() {
    let settings = [(libc::M_ARENA_MAX, 1), (libc::M_MMAP_THRESHOLD, 1 << 20), (libc::M_TRIM_THRESHOLD, 1 << 20)];
    for (name, value) in settings {
        unsafe { libc::mallopt(name, value) };
    }
}

/// Does nothing, because other allocators return freed memory without tuning.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn return_freed_memory() {}
