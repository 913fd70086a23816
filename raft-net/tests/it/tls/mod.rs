//! Certificates, keys and algorithms.

mod algorithms;
mod certificates;
mod full;
mod revocation;
mod tcp_ports;
