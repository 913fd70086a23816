//! Paths that are long, narrow or lossy, or pass no UDP.

mod distance;
mod full;
mod handshakes;
mod tcp;
