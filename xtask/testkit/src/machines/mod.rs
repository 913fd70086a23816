//! State machines for the lower layer of the library.
//!
//! [`Counter`] and [`List`] hold a state. [`Gated`] wraps either, so that a test can observe, block or fail its calls.

mod counter;
mod gate;
mod gated;
mod list;

pub use self::counter::Counter;
pub use self::gate::Gate;
pub use self::gated::{Fault, Gated, Probe};
pub use self::list::List;

/// A snapshot that is complete in memory.
struct Image(Vec<u8>);

impl raft_node_api::Cut for Image {
    fn write_to(self: Box<Self>, out: &mut dyn std::io::Write) -> std::io::Result<()> {
        out.write_all(&self.0)
    }
}
