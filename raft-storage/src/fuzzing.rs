//! Fuzz targets: functions of bytes that assert what must hold whatever the bytes are.
//!
//! The programs in `fuzz/` run them with the input of libFuzzer; the tests replay the corpus and run them as property
//! tests. They are behind the feature `fuzzing`, and no part of the crate's interface.

pub use raft_core::fuzzing::Target;

pub use crate::journal::fuzzing::journal;
pub use crate::rocks::fuzzing::{framing, manifest, meta, records};

/// The targets of this crate.
pub const TARGETS: &[Target] = &[
    Target { name: "records", run: records },
    Target { name: "meta", run: meta },
    Target { name: "framing", run: framing },
    Target { name: "manifest", run: manifest },
    Target { name: "journal", run: journal },
];
