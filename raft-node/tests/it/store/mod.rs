//! The key-value store, as the library offers it.

mod conformance;
