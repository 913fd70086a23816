//! The memory from which direct writes are made: one huge page, where the kernel has one to give.
//!
//! A disk gets each piece of a write that lies elsewhere in physical memory as an item of its own, and ordinary
//! memory is in pieces of a page. A huge page is in one piece. (Measured on a virtual disk: 256 KiB are written in 143 µs
//! instead of 261; the sync after that takes as long as before.)

use std::ops::Range;

use memmap2::MmapMut;

/// Size and alignment of a huge page on most machines.
const HUGE_PAGE: usize = 2 << 20;
/// Bytes of ordinary memory that are used where there are no huge pages. (Measured on ext4: up to about this size direct
/// writes from it are at least as fast as those through the cache, and beyond it the node serves up to 6 % less.)
pub(super) const ORDINARY: usize = 256 << 10;

/// Memory that begins at the boundary of a page, as direct I/O demands.
///
/// It is passed on from segment to segment: the kernel may have to compact its memory to find a huge page.
#[derive(Debug)]
pub(super) struct Pages {
    map: MmapMut,
    /// The part of `map` that is used. The rest is never touched, and takes no memory.
    used: Range<usize>,
}

impl Pages {
    /// A huge page, or [`ORDINARY`] memory if the machine has these switched off. `None` if there is no memory;
    /// that is logged.
    pub(super) fn new() -> Option<Pages> {
        Pages::with(&setting())
    }

    /// With this setting of the kernel's transparent huge pages.
    pub(super) fn with(setting: &str) -> Option<Pages> {
        // Twice as much, since older kernels do not align it.
        let map = MmapMut::map_anon(2 * HUGE_PAGE);
        let map = map.inspect_err(|error| tracing::debug!(%error, "no memory for direct I/O")).ok()?;
        let address = map.as_ptr().addr();
        let start = address.next_multiple_of(HUGE_PAGE) - address;
        // The kernel takes the advice even if it is never going to follow it.
        let is_huge = !setting.contains("[never]") && advise_huge_page(&map, start);
        tracing::debug!(is_huge, "memory for direct I/O");
        Some(Pages { map, used: start..start + if is_huge { HUGE_PAGE } else { ORDINARY } })
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.map[self.used.clone()]
    }
}

/// All choices, with the present one in brackets. Empty if that is unknown.
fn setting() -> String {
    std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default()
}

#[cfg(not(target_os = "linux"))]
fn advise_huge_page(_map: &MmapMut, _start: usize) -> bool {
    false
}

#[cfg(target_os = "linux")]
fn advise_huge_page(map: &MmapMut, start: usize) -> bool {
    map.advise_range(memmap2::Advice::HugePage, start, HUGE_PAGE).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel's flags of the mapping that has all of these addresses.
    fn flags(addresses: Range<usize>) -> Vec<String> {
        let has_them = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            let [start, end] = [start, end].map(|hex| usize::from_str_radix(hex, 16).ok());
            Some(start? <= addresses.start && addresses.end <= end?)
        };
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = maps.lines().skip_while(|line| has_them(line) != Some(true));
        let flags = lines.find_map(|line| line.strip_prefix("VmFlags:")).unwrap();
        flags.split_whitespace().map(str::to_owned).collect()
    }

    /// Whether the kernel then has a huge page to give is not up to us.
    #[test]
    fn the_kernel_is_asked_for_a_whole_huge_page() {
        let has_huge_pages = std::fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap_or(false);
        assert!(has_huge_pages, "this test needs a kernel with transparent huge pages");
        let mut pages = Pages::with("always [madvise] never\n").unwrap();
        let (start, length) = (pages.bytes().as_ptr().addr(), pages.bytes().len());
        assert_eq!((start % HUGE_PAGE, length), (0, HUGE_PAGE));
        let flags = flags(start..start + length);
        assert!(flags.iter().any(|flag| flag == "hg"), "{flags:?}");
    }

    /// A file that cannot be read would pass for a kernel that gives huge pages.
    #[test]
    fn the_kernels_setting_is_found_and_followed() {
        let has_one = std::fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap_or(false);
        assert_eq!(setting().contains("never"), has_one);
        let expected = if has_one && !setting().contains("[never]") { HUGE_PAGE } else { ORDINARY };
        assert_eq!(Pages::new().unwrap().bytes().len(), expected);
    }

    #[test]
    fn without_huge_pages_large_writes_are_left_to_the_cache() {
        assert_eq!(Pages::with("always madvise [never]\n").unwrap().bytes().len(), ORDINARY);
    }
}
