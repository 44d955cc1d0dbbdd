//! The replicated log that all layers share: one file on the leader, and one on each follower.
//!
//! The leader commits in turns. It sends a turn's bytes to each follower as one frame, which starts
//! with their length. A follower responds with one byte once it has synced them. Turns do not
//! overlap, so the requests that arrive during one share the next.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use anyhow::Context as _;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// The size of the length that starts a frame.
const LENGTH_BYTES: usize = size_of::<u32>();
/// The step in which a file is preallocated. A file that grows with each write syncs more slowly.
const PREALLOCATED_BYTES: u64 = 64 << 20;
/// The size of a follower's read buffer, which holds a turn of single messages.
const READ_BYTES: usize = 128 << 10;

/// The leader's log.
pub(crate) struct Log {
    file: LogFile,
    followers: Vec<TcpStream>,
    /// Room for the length, followed by the bytes of the current turn.
    frame: Vec<u8>,
}

/// An append-only file.
struct LogFile {
    file: File,
    written: u64,
    allocated: u64,
}

impl Log {
    /// Creates the file, and connects to the followers at the given addresses.
    pub(crate) fn create(path: &Path, addresses: &[&str]) -> anyhow::Result<Self> {
        let mut followers = Vec::new();
        for &address in addresses {
            let follower = TcpStream::connect(address)
                .with_context(|| format!("cannot connect to the follower at {address}"))?;
            follower.set_nodelay(true)?;
            followers.push(follower);
        }
        Ok(Self { file: LogFile::create(path)?, followers, frame: vec![0; LENGTH_BYTES] })
    }

    /// Adds bytes to the current turn.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.frame.extend_from_slice(bytes);
    }

    /// Ends the turn, and blocks until the leader and all followers have synced its bytes.
    pub(crate) fn commit(&mut self) -> anyhow::Result<()> {
        let length = u32::try_from(self.frame.len() - LENGTH_BYTES)?;
        if length == 0 {
            return Ok(());
        }
        self.frame[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());

        // Send first, so that the followers sync while the leader does.
        for follower in &mut self.followers {
            follower.write_all(&self.frame).context("cannot send to a follower")?;
        }
        self.file.append_and_sync(&self.frame[LENGTH_BYTES..])?;
        for follower in &mut self.followers {
            follower.read_exact(&mut [0]).context("a follower did not acknowledge")?;
        }
        self.frame.truncate(LENGTH_BYTES);
        Ok(())
    }
}

/// Stores the frames of the first leader that connects, until it disconnects.
pub(crate) fn follow(path: &Path, listener: &TcpListener) -> anyhow::Result<()> {
    let mut file = LogFile::create(path)?;
    let (stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let mut leader = BufReader::with_capacity(READ_BYTES, stream);
    let mut buffer = Vec::new();
    while !leader.fill_buf()?.is_empty() {
        let mut length = [0; LENGTH_BYTES];
        leader.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        // The buffer never shrinks, so that it is not zeroed again for each frame.
        if buffer.len() < length {
            buffer.resize(length, 0);
        }
        leader.read_exact(&mut buffer[..length])?;
        file.append_and_sync(&buffer[..length])?;
        leader.get_mut().write_all(&[1])?;
    }
    Ok(())
}

impl LogFile {
    fn create(path: &Path) -> anyhow::Result<Self> {
        let file =
            File::create_new(path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self { file, written: 0, allocated: 0 })
    }

    fn append_and_sync(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let end = self.written + bytes.len() as u64;
        while self.allocated < end {
            let flags = FallocateFlags::empty();
            match fallocate(&self.file, flags, self.allocated, PREALLOCATED_BYTES) {
                Ok(()) | Err(Errno::OPNOTSUPP) => self.allocated += PREALLOCATED_BYTES,
                Err(error) => return Err(error).context("cannot preallocate the log"),
            }
        }
        self.file.write_all(bytes).context("cannot write the log")?;
        self.written = end;
        self.file.sync_data().context("cannot sync the log")
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        (listener, address)
    }

    #[test]
    fn committed_bytes_are_in_the_files_of_leader_and_follower() {
        let folder = tempfile::tempdir().expect("a directory");
        let (listener, address) = listen();
        let copy = folder.path().join("follower");
        let follower = std::thread::spawn(move || follow(&copy, &listener));
        let mut log =
            Log::create(&folder.path().join("leader"), &[address.as_str()]).expect("a log");
        log.push(b"one,");
        log.push(b"two,");
        log.commit().expect("the first turn commits");
        log.push(b"six");
        log.commit().expect("the second turn commits");
        for name in ["leader", "follower"] {
            let mut start = [0; 11];
            let mut file = File::open(folder.path().join(name)).expect("the file exists");
            file.read_exact(&mut start).expect("the file has both turns");
            assert_eq!(&start, b"one,two,six", "{name}");
        }
        drop(log);
        follower.join().expect("no panic").expect("the follower ends with its leader");
    }

    #[test]
    fn commit_fails_without_the_acknowledgement_of_a_follower() {
        let folder = tempfile::tempdir().expect("a directory");
        let (listener, address) = listen();
        let mut log =
            Log::create(&folder.path().join("leader"), &[address.as_str()]).expect("a log");
        drop(listener.accept().expect("the leader has connected"));
        log.push(b"one");
        assert!(log.commit().is_err());
    }
}
