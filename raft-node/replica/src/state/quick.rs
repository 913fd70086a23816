//! Whether the node's loop may run the application's code, for [quick](crate::App::is_quick) commands.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::application::replicated::Application;
use crate::error::caught;

/// Where the application's code is being called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Thread {
    /// The node's event loop, which must not block.
    Loop,
    Other,
}

/// Whether the application has declared any command quick.
///
/// To ask about a command takes decoding it. So the loop asks only after another thread has met a quick command, and never
/// runs the code of an application that declares none.
#[derive(Default)]
pub(crate) struct QuickCommands(AtomicBool);

impl QuickCommands {
    pub(crate) fn exist(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Notes a command that is about to be applied.
    pub(crate) fn note<A: Application>(&self, command: &A::Command) {
        if !self.exist() && is_quick::<A>(command) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
}

/// The answer is only a hint, so a panic counts as "no".
pub(crate) fn is_quick<A: Application>(command: &A::Command) -> bool {
    caught(|| A::is_quick(command)).unwrap_or(false)
}
