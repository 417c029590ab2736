//! Tunes the allocator of glibc for work that promises little memory. This is the only `unsafe` code: no safe interface has these settings.
//!
//! By default each thread gets a heap of its own, which keeps the large buffers that were freed in it. After some snapshots, a follower
//! would hold three times the memory that it uses. Shared heaps slow down a list of keys by a tenth, so they are not the default.

/// Makes the process return freed memory to the system from now on. New threads share the heaps that exist.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "`mallopt` takes no pointer, and only sets limits")]
pub fn return_freed_memory() {
    let settings = [(libc::M_ARENA_MAX, 1), (libc::M_MMAP_THRESHOLD, 1 << 20), (libc::M_TRIM_THRESHOLD, 1 << 20)];
    for (name, value) in settings {
        unsafe { libc::mallopt(name, value) };
    }
}

/// Other systems do that by themselves.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn return_freed_memory() {}
