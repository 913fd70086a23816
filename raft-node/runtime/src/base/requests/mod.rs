//! What a handle asks of its group, and how the outcome finds its way back.

pub(crate) mod barriers;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod state;
pub(crate) mod upkeep;
pub(crate) mod view;
pub(crate) mod wakeups;
