//! The memory from which direct writes are made: one huge page, where the kernel has one to give.
//!
//! A disk gets each piece of a write that lies elsewhere in physical memory as an item of its own, and ordinary
//! memory is in pieces of a page. A huge page is in one piece. (Measured on a virtual disk: 256 KiB are written in 143 µs
//! instead of 261; the sync after that takes as long as before.)

use std::io;
use std::ops::Range;

use memmap2::MmapMut;

/// Size and alignment of a huge page on most machines.
const HUGE_PAGE: usize = 2 << 20;

/// Memory that begins at the boundary of a page, as direct I/O demands.
///
/// A journal keeps it from segment to segment: the kernel may have to compact its memory to find a huge page.
#[derive(Debug)]
pub(super) struct Pages {
    map: MmapMut,
    /// The part of `map` that is used. The rest is never touched, and takes no memory.
    used: Range<usize>,
}

impl Pages {
    /// 2 MiB of zeros. `None` if the kernel refuses them; that is logged.
    pub(super) fn new() -> Option<Pages> {
        Pages::map().inspect_err(|error| tracing::debug!(%error, "no memory for direct I/O")).ok()
    }

    fn map() -> io::Result<Pages> {
        // Older kernels do not align it.
        let map = MmapMut::map_anon(2 * HUGE_PAGE)?;
        let address = map.as_ptr().addr();
        let start = address.next_multiple_of(HUGE_PAGE) - address;
        // Without transparent huge pages it is ordinary memory, which is only slower.
        #[cfg(target_os = "linux")]
        if let Err(error) = map.advise_range(memmap2::Advice::HugePage, start, HUGE_PAGE) {
            tracing::debug!(%error, "no huge page for direct I/O");
        }
        Ok(Pages { map, used: start..start + HUGE_PAGE })
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.map[self.used.clone()]
    }

    /// Only the first `bytes` are used, so that a test reaches their end sooner.
    #[cfg(test)]
    pub(super) fn cut(self, bytes: usize) -> Pages {
        Pages { used: self.used.start..self.used.start + bytes, ..self }
    }
}

#[cfg(all(test, target_os = "linux"))]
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
        let mut pages = Pages::new().unwrap();
        let (start, length) = (pages.bytes().as_ptr().addr(), pages.bytes().len());
        assert_eq!((start % HUGE_PAGE, length), (0, HUGE_PAGE));
        if !std::fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap_or(false) {
            return eprintln!("skipped: the kernel has no transparent huge pages");
        }
        let flags = flags(start..start + length);
        assert!(flags.iter().any(|flag| flag == "hg"), "{flags:?}");
    }
}
