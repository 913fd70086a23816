//! The log lines that operators filter by target: security events, and slow or large requests.

pub mod audit;
pub mod request_log;
