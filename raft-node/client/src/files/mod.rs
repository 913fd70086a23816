//! How nodes and clients write files, such as those of a backup, on a disk that a node may use. These items may change with
//! any release.

mod new_file;
mod pace;
mod reserve;
pub mod small_file;

pub use new_file::{NewFile, check_lock};
pub use pace::Pace;
pub use reserve::Reserve;
