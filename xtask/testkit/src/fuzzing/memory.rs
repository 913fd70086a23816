//! Checks that a length which an input merely claims takes no memory.

/// Runs a fuzz target on `data` and returns its result. Panics if more memory was in use at a time than 64 KiB, plus 64
/// bytes for each byte of the input: a target handles what it reads several times over.
///
/// The caller must depend on `allocation-counter`. That crate replaces the global allocator of every program that links
/// it, so the kit names it only in this macro.
#[macro_export]
macro_rules! with_memory_limit {
    ($run:expr, $data:expr) => {{
        let data: &[u8] = $data;
        let mut is_valid = false;
        let used = ::allocation_counter::measure(|| is_valid = $run(data)).bytes_max;
        assert!(used <= (64 << 10) + 64 * data.len() as u64, "{used} bytes in use for an input of {}", data.len());
        is_valid
    }};
}
