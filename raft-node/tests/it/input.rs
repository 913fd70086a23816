//! Files, flags and streams as people write them.
