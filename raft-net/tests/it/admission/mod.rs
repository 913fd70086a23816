//! Who may become a peer, and what the others are told. `tests/full` repeats these over TCP.

mod founding;
mod full;
mod hostile;
mod hosts;
mod introductions;
mod refusals;
