//! Numbers, sizes, times, switches and words, in the forms that people and templates write.
//!
//! The functions that take a deserializer are for `#[serde(deserialize_with)]`.

use std::time::Duration;

use serde::de::{Error as _, IntoDeserializer as _};
use serde::{Deserialize, Deserializer};

const WHOLE: &str = "must be a whole number, 0 or more";
const SIZE: &str = "must be a whole number of bytes, or a size with a unit like \"32MiB\" or \"16 MB\"";
const TIME: &str = "must be a whole number of milliseconds, or a time with a unit like \"400ms\", \"1.5s\" or \"5m\"";
const TOO_LARGE: &str = "that is too large a number";

/// Reads a value with `parse`, whether it has quotes or not.
fn scalar<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    parse: impl Fn(&str) -> Result<T, &'static str>,
) -> Result<T, D::Error> {
    let text = match toml::Value::deserialize(deserializer) {
        Ok(toml::Value::String(text)) => text,
        Ok(other) => other.to_string(),
        Err(_) => return Err(D::Error::custom("is too large a number")),
    };
    let shown = if text.is_empty() { "empty".to_owned() } else { format!("`{text}`") };
    parse(text.trim()).map_err(|problem| D::Error::custom(format!("is {shown}, but {problem}")))
}

fn narrow<T: TryFrom<u64>>(number: u64) -> Result<T, &'static str> {
    T::try_from(number).map_err(|_| if size_of::<T>() == 1 { "must be at most 255" } else { TOO_LARGE })
}

/// A node's id.
#[derive(Clone, Copy)]
pub(super) struct Id(pub(super) u64);

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        scalar(deserializer, |text| parse_whole(text, WHOLE)).map(Id)
    }
}

pub(super) fn count<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    scalar(deserializer, |text| narrow(parse_whole(text, WHOLE)?)).map(Some)
}

pub(super) fn size<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    scalar(deserializer, |text| narrow(parse_size(text)?)).map(Some)
}

/// Bytes a second.
pub(super) fn rate<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    scalar(deserializer, |text| narrow(parse_size(text.strip_suffix("/s").unwrap_or(text))?)).map(Some)
}

pub(super) fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    scalar(deserializer, parse_millis).map(Some)
}

pub(super) fn switch<'de, D: Deserializer<'de>, T: From<bool>>(deserializer: D) -> Result<T, D::Error> {
    scalar(deserializer, |text| match &*text.to_ascii_lowercase() {
        "true" | "yes" | "on" | "1" => Ok(true.into()),
        "false" | "no" | "off" | "0" => Ok(false.into()),
        _ => Err("must be true or false"),
    })
}

/// A variant of an enum, in any letter case.
pub(super) fn word<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::deserialize(scalar(deserializer, |text| Ok(text.to_lowercase()))?.into_deserializer())
}

pub(super) fn optional_word<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    word(deserializer).map(Some)
}

/// Templates write a million as `1e+06`, and 400 as `400.0`. `expected` is the error for what is no whole number.
fn parse_whole(text: &str, expected: &'static str) -> Result<u64, &'static str> {
    let text = text.replace('_', "");
    if let Ok(number) = text.parse() {
        return Ok(number);
    }
    if text.split_once('.').is_some_and(|(whole, rest)| whole.len() <= 3 && rest == "000") {
        return Err("the point may be a decimal point or stand between thousands: write the number without it");
    }
    match text.parse::<f64>() {
        Ok(number) if number >= 0.0 && number.fract() == 0.0 => exact(number),
        _ => Err(expected),
    }
}

/// Above 2^53, a float is not the number that was written.
fn exact(number: f64) -> Result<u64, &'static str> {
    if number < (1_u64 << 53) as f64 { Ok(number.round() as u64) } else { Err(TOO_LARGE) }
}

fn parse_size(text: &str) -> Result<u64, &'static str> {
    let (number, unit) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    let (number, lower) = (number.trim(), unit.to_ascii_lowercase());
    if matches!(&*lower, "" | "b" | "byte" | "bytes") {
        return parse_whole(number, SIZE);
    }
    let mut letters = lower.chars();
    let power = letters.next().and_then(|prefix| "kmgt".find(prefix)).ok_or(SIZE)? + 1;
    let base: u64 = match letters.as_str() {
        "i" | "ib" => 1024,
        "b" if unit.starts_with(char::is_uppercase) && unit.ends_with('b') => {
            return Err("that may be bits or bytes: write a unit of bytes, like MB or MiB");
        }
        "b" => 1000,
        // Kubernetes counts by 1000 here, Docker and systemd by 1024.
        "" => return Err("that unit counts by 1000 in some tools and by 1024 in others: write it like MB or MiB"),
        _ => return Err(SIZE),
    };
    let bytes = number.replace('_', "").parse::<f64>().map_err(|_| SIZE)? * base.pow(power as u32) as f64;
    // Less than a byte must not become 0, which switches some limits off.
    if bytes == 0.0 || bytes >= 1.0 { exact(bytes) } else { Err(SIZE) }
}

fn parse_millis(text: &str) -> Result<u64, &'static str> {
    if !text.ends_with(char::is_alphabetic) {
        return parse_whole(text, TIME);
    }
    let time = parse_time(text).filter(|time| time.subsec_nanos().is_multiple_of(1_000_000)).ok_or(TIME)?;
    u64::try_from(time.as_millis()).map_err(|_| TOO_LARGE)
}

/// A time with units, like `400ms`, `1.5s` or `1h30m`.
pub fn parse_time(text: &str) -> Option<Duration> {
    let text = text.trim();
    // `M` means months to some tools. A longer text can make humantime overflow a `Duration`, and panic.
    if text.ends_with('M') || text.len() > 24 {
        return None;
    }
    humantime::parse_duration(&text.to_ascii_lowercase()).ok()
}
