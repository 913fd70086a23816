//! Why a node cannot go on with its files.

use std::fmt;

/// What was found. A text is that of the error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Its files cannot be trusted.
    Damage(String),
    /// Its history differs from that of other nodes, so its files may be the only copy of acknowledged writes.
    Divergence(String),
    /// It runs, but lacks what it has acknowledged, or has begun to leave before.
    Reverted,
}

impl fmt::Display for Cause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Cause::Damage(text) | Cause::Divergence(text) => text,
            Cause::Reverted => "its disk was reverted, or an earlier repair was interrupted",
        })
    }
}
