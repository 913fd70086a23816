//! The values that go into the core and come out of it. They import nothing else of this crate.

mod change;
mod config;
mod entries;
mod ids;
mod io;
mod membership;
mod message;
#[cfg(feature = "serde")]
mod serialized;
mod status;
mod stored;
mod voters;

pub use change::*;
pub use config::*;
pub use entries::*;
pub use ids::*;
pub use io::*;
pub use membership::*;
pub use message::*;
pub use status::*;
pub use stored::*;
pub(crate) use voters::*;
