//! What the threads of a node use to work together: a clock, priorities, cancellation and pipes.

pub(crate) mod background;
pub(crate) mod cancel;
pub(crate) mod clock;
pub(crate) mod liveness;
pub(crate) mod pipe;
