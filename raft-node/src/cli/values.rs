//! Reads the values of flags: times, days and hosts.

use std::time::Duration;

use raft_node::config::flags::parse_time;
use raft_node_kv::commands::{MAX_TTL, MIN_TTL};

const DAY: u64 = 86_400;
/// How many days a certificate is valid by default.
pub(super) const DAYS: u32 = 3650;

/// Seconds, or a time with units.
pub(super) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let (number, unit) = match text.strip_suffix("ms") {
        Some(number) => (number, 1e-3),
        None => (text.strip_suffix('s').unwrap_or(text), 1.0),
    };
    let plain = number.trim().parse::<f64>().ok().and_then(|number| Duration::try_from_secs_f64(number * unit).ok());
    // A day is more than anybody waits.
    let is_usable = |time: &Duration| (Duration::from_millis(1)..=Duration::from_secs(DAY)).contains(time);
    plain
        .or_else(|| parse_time(text))
        .filter(is_usable)
        .ok_or("must be a time from 1ms to 24h, like 5 (seconds), 300ms, 1.5s or 1h30m")
}

/// Days, or a time with units that makes whole days. The quarter day of a year is dropped.
pub(super) fn parse_days(text: &str) -> Result<u32, &'static str> {
    let with_unit = || {
        let seconds = parse_time(text)?.as_secs();
        (seconds.is_multiple_of(DAY) || seconds > 365 * DAY).then_some(u32::try_from(seconds / DAY).ok()?)
    };
    let days = text.trim().parse().ok().or_else(with_unit).filter(|days| (1..=36_500).contains(days));
    days.ok_or("must be 1 to 36500 whole days, like 90, 90d, 2160h or 1y")
}

/// A time to live in whole seconds, rounded up.
pub(super) fn parse_ttl(text: &str) -> Result<i64, String> {
    let seconds = parse_duration(text)?.as_nanos().div_ceil(1_000_000_000);
    let ttl = i64::try_from(seconds).ok().filter(|ttl| (MIN_TTL..=MAX_TTL).contains(ttl));
    ttl.ok_or_else(|| format!("must be at least {MIN_TTL} s"))
}

/// A host name, or an IP address without brackets.
pub(super) fn parse_host(text: &str) -> Result<String, &'static str> {
    let host = text.trim().trim_start_matches('[').trim_end_matches(']');
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_host = host.parse::<std::net::IpAddr>().is_ok()
        || host.trim_start_matches("*.").trim_end_matches('.').split('.').all(is_label);
    if is_host {
        Ok(host.trim_end_matches('.').to_ascii_lowercase())
    } else {
        Err("must be a host name or an IP address, without a port")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read() {
        let forms = [("5", 5000), ("1.5s", 1500), (".5", 500), ("1e3ms", 1000), ("300 ms", 300), ("1ms", 1)];
        for (text, millis) in forms.into_iter().chain([("5m", 300_000), ("1h30m", 5_400_000), ("2S\r", 2000)]) {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        let overflow = "18446744073709551615s1000ms";
        for bad in ["", "0", "-1", "1e300", "nan", "inf", "ms", "5M", "1m30", "25h", "10us", "1,5s", overflow] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn days_are_read() {
        for (text, days) in [("90", 90), ("90d", 90), ("2160h", 90), ("2w", 14), ("1y", 365)] {
            assert_eq!(parse_days(text), Ok(days), "{text}");
        }
        for bad in ["", "0", "36501", "36h", "5m", "-1"] {
            assert!(parse_days(bad).is_err(), "{bad}");
        }
    }
}
