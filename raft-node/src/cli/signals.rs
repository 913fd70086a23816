//! What the commands need to know of signals.

/// Whether this process ignores a signal, as it does SIGHUP under `nohup`.
pub(super) fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.unwrap_or(0) & (1 << (signal - 1)) != 0
}
