//! Connects code that writes a stream of bytes with code that reads one, without a file between them.

use std::io::{self, BufWriter, Cursor, Read, Write};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

/// Bytes that the writer hands over at a time.
const PIECE: usize = 256 << 10;

/// Runs `write` on a new thread, and `read` on this one.
///
/// The reader sees the end of the stream only if `write` has succeeded, and otherwise gets the error of `write`. When
/// `read` returns, further writes fail.
pub(crate) fn pipe<T>(
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
    read: impl FnOnce(&mut dyn Read) -> T,
) -> io::Result<T> {
    let (sender, pieces) = sync_channel(2);
    thread::scope(|scope| {
        thread::Builder::new().name("raft-pipe".into()).spawn_scoped(scope, move || {
            let mut out = BufWriter::with_capacity(PIECE, PipeWriter(&sender));
            let written = write(&mut out).and_then(|()| out.flush());
            drop(out);
            // The reader may be gone.
            let _ = sender.send(written.map(|()| Vec::new()));
        })?;
        let mut reader = Reader { pieces, piece: Cursor::default(), has_ended: false };
        Ok(read(&mut reader))
    })
}

struct PipeWriter<'a>(&'a SyncSender<io::Result<Vec<u8>>>);

impl Write for PipeWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !bytes.is_empty() {
            self.0.send(Ok(bytes.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Reader {
    /// An empty piece ends the stream.
    pieces: Receiver<io::Result<Vec<u8>>>,
    piece: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Read for Reader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if !self.has_ended && self.piece.position() == self.piece.get_ref().len() as u64 {
            let piece = self.pieces.recv().map_err(|_| io::Error::other("the writer of the stream has failed"))??;
            self.has_ended = piece.is_empty();
            self.piece = Cursor::new(piece);
        }
        self.piece.read(buf)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(data: &mut dyn Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes).map(|_| bytes)
    }

    #[test]
    fn the_reader_gets_all_bytes_or_the_error_of_the_writer() {
        let bytes: Vec<u8> = (0..3 * PIECE).map(|at| (at % 251) as u8).collect();
        let write = |out: &mut dyn Write| bytes.chunks(1000).try_for_each(|chunk| out.write_all(chunk));
        assert!(pipe(write, read_all).unwrap().unwrap() == bytes);
        let failed = pipe(|out| write(out).and(Err(io::ErrorKind::StorageFull.into())), read_all).unwrap();
        assert_eq!(failed.map(drop).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn a_reader_that_returns_ends_the_writer() {
        let endless = |out: &mut dyn Write| io::copy(&mut io::repeat(7), out).map(drop);
        let mut first = [0];
        pipe(endless, |data| data.read_exact(&mut first)).unwrap().unwrap();
        assert_eq!(first, [7]);
    }
}
