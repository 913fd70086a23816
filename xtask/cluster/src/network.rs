//! A network namespace for a benchmark: the rights that it takes, and the values that describe its link.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

/// Settings of the kernel that can forbid ordinary users to make namespaces, and the values that allow it: Ubuntu's
/// since 23.10, and an older one of Debian's.
const NAMESPACES: [(&str, &str); 2] =
    [("kernel.apparmor_restrict_unprivileged_userns", "0"), ("kernel.unprivileged_userns_clone", "1")];
/// The file through which tun devices are made.
const TUN: &str = "/dev/net/tun";
/// Longest round trip, in milliseconds.
const MAX_ROUND_TRIP: f64 = 2000.0;

/// The start of a command that runs a program in a new network namespace, which that program may configure. The
/// namespace and its devices are gone when its last process ends.
pub fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--map-root-user", "--"]);
    command
}

/// Fails, and names the remedy, if this user may not make a network namespace.
pub fn check_namespaces() -> Result<()> {
    let output = unshare().arg("true").stdin(Stdio::null()).output();
    let output = output.context("cannot start `unshare`; it is in the package util-linux")?;
    let setting = |name: &str| fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok();
    ensure!(
        output.status.success(),
        "this user may not make a network namespace ({}); {}",
        String::from_utf8_lossy(&output.stderr).trim(),
        remedy(setting)
    );
    Ok(())
}

/// What to do, by the values of the [`NAMESPACES`] settings that the kernel has.
fn remedy(value: impl Fn(&str) -> Option<String>) -> String {
    let forbids = |(name, free): &&(&str, &str)| value(name).is_some_and(|value| value.trim() != *free);
    match NAMESPACES.iter().find(forbids) {
        Some((name, free)) => format!("as root, `sysctl {name}={free}` allows it until the next start of the machine"),
        None => "`sysctl user.max_user_namespaces` must be above 0, and a container may need `--privileged`".to_owned(),
    }
}

/// Fails, and names the remedy, if this user may not make a tun device.
pub fn check_tun() -> Result<()> {
    check_tun_at(Path::new(TUN))
}

fn check_tun_at(path: &Path) -> Result<()> {
    let Err(error) = File::options().read(true).write(true).open(path) else { return Ok(()) };
    let remedy = match error.kind() {
        ErrorKind::PermissionDenied => format!("as root, `chmod 666 {TUN}` allows it"),
        _ => "as root, `modprobe tun` provides it".to_owned(),
    };
    bail!("cannot make a tun device ({}: {error}); {remedy}, and a container needs `--device {TUN}`", path.display())
}

/// Parses the milliseconds of a round trip.
pub fn round_trip(text: &str) -> Result<f64, String> {
    let millis = text.parse().ok().filter(|millis| (0.0..=MAX_ROUND_TRIP).contains(millis));
    millis.ok_or_else(|| format!("must be a number of milliseconds from 0 to {MAX_ROUND_TRIP}, without a unit"))
}

/// Parses the percentage of packets that are lost.
pub fn loss(text: &str) -> Result<f64, String> {
    let percent = text.parse().ok().filter(|percent| (0.0..100.0).contains(percent));
    percent.ok_or_else(|| "must be a percentage of at least 0 and below 100, without `%`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_forbids_namespaces_is_named() {
        let all_are = |value: &str| remedy(|_| Some(value.to_owned()));
        assert!(all_are("1\n").contains("sysctl kernel.apparmor_restrict_unprivileged_userns=0"));
        assert!(all_are("0\n").contains("sysctl kernel.unprivileged_userns_clone=1"));
        let other = remedy(|_| None);
        assert!(!other.contains("sysctl kernel") && other.contains("container"), "{other}");
    }

    #[test]
    fn without_a_tun_device_the_remedy_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let error = check_tun_at(&dir.path().join("tun")).unwrap_err().to_string();
        assert!(error.contains("`modprobe tun`") && error.contains("--device /dev/net/tun"), "{error}");
    }

    #[test]
    fn only_values_that_a_link_can_have_are_taken() {
        assert_eq!(["0", "0.5", "2000"].map(round_trip), [Ok(0.0), Ok(0.5), Ok(2000.0)]);
        assert_eq!(["0", "0.1", "99"].map(loss), [Ok(0.0), Ok(0.1), Ok(99.0)]);
        for bad in ["", "-1", "nan", "inf", "2001", "40ms", "1%"] {
            assert!(round_trip(bad).is_err() && loss(bad).is_err(), "{bad:?}");
        }
        assert!(loss("100").is_err());
    }
}
