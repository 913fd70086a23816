//! Requests in the JSON of etcd's gateway. No I/O.
//!
//! The generated decoders are stricter than etcd's. Here a field that is `null` has its default, and a whole number may have
//! a fraction and an exponent, with or without quotes.

use std::borrow::Cow;

use raft_node_kv::commands::MAX_TOTAL;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::Value;

/// Most objects in a request. Each operation of a transaction takes two.
const MAX_OBJECTS: usize = 2 * MAX_TOTAL + 1;
/// Most values of any kind. No operation has 16 fields.
const MAX_VALUES: usize = 16 * MAX_TOTAL;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JsonError {
    #[error("it has more than {MAX_OBJECTS} JSON objects")]
    TooManyObjects,
    #[error("it has more than {MAX_VALUES} JSON values")]
    TooManyValues,
    #[error("it is no JSON object")]
    NoObject,
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    /// The text begins with the path of the field.
    #[error(transparent)]
    Field(#[from] serde_path_to_error::Error<serde_json::Error>),
}

/// Where a byte of JSON is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LexerState {
    #[default]
    Outside,
    InString,
    AfterBackslash,
}

impl LexerState {
    /// Steps over a byte. Returns whether it is no part of a string.
    fn step(&mut self, byte: u8) -> bool {
        *self = match (*self, byte) {
            (LexerState::Outside, b'"') | (LexerState::AfterBackslash, _) => LexerState::InString,
            (LexerState::Outside, _) => return true,
            (LexerState::InString, b'"') => LexerState::Outside,
            (LexerState::InString, b'\\') => LexerState::AfterBackslash,
            (LexerState::InString, _) => LexerState::InString,
        };
        false
    }
}

/// Finds the end of an object that arrives in parts. It looks at each byte once.
#[derive(Debug, Default)]
pub(crate) struct Splitter {
    scanned: usize,
    depth: usize,
    place: LexerState,
}

impl Splitter {
    /// The length of the object with which `text` begins, if it is complete. Until then `text` may only grow.
    pub(crate) fn length(&mut self, text: &[u8]) -> Result<Option<usize>, JsonError> {
        if text.first().is_some_and(|first| *first != b'{') {
            return Err(JsonError::NoObject);
        }
        while let Some(&byte) = text.get(self.scanned) {
            self.scanned += 1;
            if !self.place.step(byte) {
                continue;
            }
            match byte {
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth == 1 => return Ok(Some(std::mem::take(self).scanned)),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        Ok(None)
    }
}

/// Decodes one document. Also returns the number of its objects.
pub(crate) fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<(T, usize), JsonError> {
    let (text, objects) = prepare(text)?;
    let value: Value = serde_json::from_slice(&text)?;
    if !value.is_object() {
        return Err(JsonError::NoObject);
    }
    Ok((serde_path_to_error::deserialize(Lenient(value))?, objects))
}

/// Counts objects and values before they take memory, and writes whole numbers as plain digits. The parser would round
/// the other forms to 53 bits, and the id of a lease has 63.
fn prepare(text: &[u8]) -> Result<(Cow<'_, [u8]>, usize), JsonError> {
    let mut place = LexerState::default();
    let mut objects = 0;
    let mut values = 0;
    // The new text for `text[..copied]`.
    let mut rewritten = Vec::new();
    let mut copied = 0;
    let mut next = 0;
    while let Some(&byte) = text.get(next) {
        let start = next;
        next += 1;
        if !place.step(byte) {
            continue;
        }
        match byte {
            b'{' => objects += 1,
            b'[' | b',' => values += 1,
            b'-' | b'0'..=b'9' => {
                next += text[next..].iter().take_while(|byte| b"0123456789.eE+-".contains(byte)).count();
                if let Some(digits) = str::from_utf8(&text[start..next]).ok().and_then(plain_digits) {
                    rewritten.extend_from_slice(&text[copied..start]);
                    rewritten.extend_from_slice(digits.as_bytes());
                    copied = next;
                }
            }
            _ => {}
        }
        if objects > MAX_OBJECTS {
            return Err(JsonError::TooManyObjects);
        }
        if values > MAX_VALUES {
            return Err(JsonError::TooManyValues);
        }
    }
    if copied == 0 {
        return Ok((text.into(), objects));
    }
    rewritten.extend_from_slice(&text[copied..]);
    Ok((rewritten.into(), objects))
}

/// The digits of a whole number of up to 64 bits that is written in another form of JSON, such as `30.0`, `1e2` or `-0`.
fn plain_digits(number: &str) -> Option<String> {
    if number != "-0" && !number.contains(['.', 'e', 'E']) {
        return None;
    }
    let (sign, unsigned) = number.strip_prefix('-').map_or(("", number), |rest| ("-", rest));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(integer) || !is_digits(fraction) || (integer != "0" && integer.starts_with('0')) {
        return None;
    }
    let exponent: i32 = exponent.parse().ok()?;
    let digits = [integer, fraction].concat();
    let significant = digits.trim_end_matches('0');
    if significant.is_empty() {
        return Some("0".to_owned());
    }
    // It is negative if a fraction is left.
    let zeros = i64::from(exponent) + i64::try_from(integer.len()).ok()? - i64::try_from(significant.len()).ok()?;
    let magnitude = significant.parse::<u64>().ok()?.checked_mul(10u64.checked_pow(zeros.try_into().ok()?)?)?;
    Some(format!("{sign}{magnitude}"))
}

/// A value, as the generated decoders get it.
struct Lenient(Value);

impl IntoDeserializer<'_, serde_json::Error> for Lenient {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Lenient {
    type Error = serde_json::Error;

    /// Only numbers and enums are decoded this way. So bytes whose base64 looks like a number stay as they are.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        match self.0 {
            Value::String(text) => visitor.visit_string(plain_digits(&text).unwrap_or(text)),
            Value::Number(number) if !number.is_f64() => match number.as_u64().map(u16::try_from) {
                Some(Ok(small)) => visitor.visit_u64(small.into()),
                // Only for a text does the decoder say why a number does not fit its field.
                _ => visitor.visit_string(number.to_string()),
            },
            _ => Err(Self::Error::custom("expected a whole number of at most 64 bits, or a name for an enum")),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        let Value::Object(fields) = self.0 else { return Err(Self::Error::custom("expected an object")) };
        let present = fields.into_iter().filter(|(_, value)| !value.is_null());
        visitor.visit_map(MapDeserializer::new(present.map(|(name, value)| (name, Lenient(value)))))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        let Value::Array(items) = self.0 else { return Err(Self::Error::custom("expected an array")) };
        visitor.visit_seq(SeqDeserializer::new(items.into_iter().map(Lenient)))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        visitor.visit_some(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        self.0.deserialize_bool(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        self.0.deserialize_str(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        self.0.deserialize_string(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct map enum identifier
    }
}

#[cfg(test)]
mod tests {
    use raft_node_etcd_proto::etcdserverpb::{MemberRemoveRequest, PutRequest, TxnRequest};

    use super::*;

    fn lease(number: &str) -> Option<i64> {
        decode::<PutRequest>(format!(r#"{{"lease": {number}}}"#).as_bytes()).ok().map(|(put, _)| put.lease)
    }

    #[test]
    fn whole_numbers_are_exact_in_any_form() {
        for (number, expected) in [
            ("30.0", 30),
            ("1e2", 100),
            ("1.5E+1", 15),
            ("1200e-2", 12),
            ("0.05e2", 5),
            ("-0", 0),
            ("-0.0e-7", 0),
            ("9007199254740993.0", (1 << 53) + 1),
            ("9.223372036854775807e18", i64::MAX),
            ("-9223372036854775808.000", i64::MIN),
        ] {
            assert_eq!([lease(number), lease(&format!("\"{number}\""))], [Some(expected); 2], "{number}");
        }
        for number in
            ["1.5", "1e-1", "1.0000000000000000001", "9223372036854775808.0", "1e19", "1e99", "01.0", "1.", "1e", "-.0"]
        {
            assert_eq!([lease(number), lease(&format!("\"{number}\""))], [None; 2], "{number}");
        }
        assert_eq!(decode::<MemberRemoveRequest>(br#"{"ID": 1.8446744073709551615e19}"#).unwrap().0.id, u64::MAX);
    }

    #[test]
    fn base64_that_looks_like_a_number_stays_as_it_is() {
        let (put, _) = decode::<PutRequest>(br#"{"other": "\" 1.0", "key": "1e10", "lease": 1e1}"#).unwrap();
        assert_eq!((&put.key[..], put.lease), (&b"\xd5\xed\x74"[..], 10));
    }

    #[test]
    fn an_error_names_its_field() {
        for (text, beginning) in [
            (r#"{"compare": [{"target": "AGE"}]}"#, "compare[0].target: unknown variant `AGE`"),
            (r#"{"compare": [{"target": "1"}]}"#, "compare[0].target: unknown variant `1`"),
            (r#"{"compare": [{"version": 1.5}]}"#, "compare[0].version: expected a whole number"),
            (r#"{"compare": [{"version": 1e19}]}"#, "compare[0].version: number too large"),
            (r#"{"success": [{}, {"request_put": {"key": "!"}}]}"#, "success[1].request_put.key: "),
            (r#"{"failure": {}}"#, "failure: expected an array"),
        ] {
            let error = decode::<TxnRequest>(text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(beginning), "{error}");
        }
    }

    #[test]
    fn the_splitter_looks_at_no_byte_twice() {
        let text = br#"{"a": ["}\"]", {}]}{"#;
        let mut splitter = Splitter::default();
        let last = text.len() - 2;
        for end in 1..=last {
            // What it has seen is blanked out.
            let part = [&b"{".repeat(end - 1), &text[end - 1..end]].concat();
            assert_eq!(splitter.length(&part).unwrap(), None);
        }
        assert_eq!(splitter.length(text).unwrap(), Some(last + 1));
    }
}
