//! Keys and their history, with leases, watches and locks.

mod differential;
mod history;
mod leases;
mod lists;
mod locks;
mod requests;
mod space;
mod watches;
