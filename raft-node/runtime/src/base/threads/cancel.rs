//! Cancels the reading and writing of snapshots when their group, or the node, is stopped.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The cancellation flag of a group, or of all groups that a node is opening. Shared by the thread that stops them and
/// by the readers and writers of their snapshots: a stop does not wait until gigabytes have been written, or restored.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallOff(Arc<AtomicBool>);

impl CallOff {
    /// Cancels: from now on every read and write of [watched](Self::watch) data fails.
    pub(crate) fn call(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_called(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Wraps a reader or writer so that it fails after [`call`](Self::call).
    pub(crate) fn watch<R>(&self, data: R) -> Watched<R> {
        Watched { data, call_off: self.clone(), broke_off: false }
    }
}

/// A reader or writer that fails once its [`CallOff`] is called.
pub(crate) struct Watched<R> {
    data: R,
    call_off: CallOff,
    /// Whether a read or write has failed because of the cancellation. Then an error of the code that uses the data
    /// means neither a failure of the state machine nor a damaged file.
    pub(crate) broke_off: bool,
}

impl<R> Watched<R> {
    fn check(&mut self) -> io::Result<()> {
        self.broke_off |= self.call_off.is_called();
        if self.broke_off { Err(io::Error::other("the group is being stopped")) } else { Ok(()) }
    }
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.check()?;
        self.data.read(buf)
    }
}

impl<W: Write> Write for Watched<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.check()?;
        self.data.write(buf)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.data.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_called_off_ends_with_an_error_and_says_so() {
        let call_off = CallOff::default();
        let (mut data, mut buf) = (call_off.watch(&b"abc"[..]), [0; 2]);
        assert_eq!((data.read(&mut buf).unwrap(), data.broke_off), (2, false));
        call_off.call();
        assert!(!data.broke_off, "nobody has read since");
        assert!(data.read_exact(&mut buf).is_err() && data.broke_off);
        assert!(call_off.watch(Vec::new()).write_all(b"abc").is_err());
    }
}
