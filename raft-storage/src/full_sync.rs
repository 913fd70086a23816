//! Refuses to compile for macOS unless RocksDB is compiled to empty the disk's cache when it syncs.

/// Without this flag RocksDB calls `fsync`, which on macOS returns while the data are still in the disk's cache.
const FLAG: &str = "-DHAVE_FULLFSYNC";

#[cfg(target_os = "macos")]
const _: () = {
    let for_target = if cfg!(target_arch = "aarch64") {
        option_env!("CXXFLAGS_aarch64_apple_darwin")
    } else {
        option_env!("CXXFLAGS_x86_64_apple_darwin")
    };
    let flags = if for_target.is_some() { for_target } else { option_env!("CXXFLAGS") };
    assert!(
        matches!(flags, Some(flags) if has_flag(flags)),
        "on macOS, RocksDB without -DHAVE_FULLFSYNC loses writes in a power failure\n\
         add `CXXFLAGS_aarch64_apple_darwin = \"-DHAVE_FULLFSYNC\"` (Intel: x86_64) to [env] in .cargo/config.toml, \
         and rebuild RocksDB"
    );
};

/// Whether [`FLAG`] is among the compiler's `flags`, with or without a value.
const fn has_flag(flags: &str) -> bool {
    let (flags, flag) = (flags.as_bytes(), FLAG.as_bytes());
    let mut start = 0;
    while start + flag.len() <= flags.len() {
        let mut same = 0;
        while same < flag.len() && flags[start + same] == flag[same] {
            same += 1;
        }
        let end = start + same;
        let begins_word = start == 0 || flags[start - 1].is_ascii_whitespace();
        let ends_name = end == flags.len() || flags[end].is_ascii_whitespace() || flags[end] == b'=';
        if same == flag.len() && begins_word && ends_name {
            return true;
        }
        start += 1;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_is_found_only_as_a_word() {
        for flags in ["-DHAVE_FULLFSYNC", "-O2 -DHAVE_FULLFSYNC -g", "-DHAVE_FULLFSYNC=1"] {
            assert!(has_flag(flags), "{flags}");
        }
        for flags in ["", "-O2", "-DHAVE_FULLFSYN", "-DHAVE_FULLFSYNC_NOT", "-UHAVE_FULLFSYNC", "-I/x-DHAVE_FULLFSYNC"]
        {
            assert!(!has_flag(flags), "{flags}");
        }
    }
}
