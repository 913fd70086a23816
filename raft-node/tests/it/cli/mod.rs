//! Commands that need no node, or only a scripted one.

mod cert;
mod input;
mod members;
