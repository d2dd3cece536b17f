//! Packs changes into messages.
//!
//! Messages wait in memory while the agent stands still, so that the freeze does not depend on the
//! network, and so that a failed pass can be repeated. A freeze that may outlast its limits sends
//! them instead.

use std::{
    io,
    time::{Duration, Instant},
};

use fleet_proto::home::{Block, Change};

use crate::{Freezer, FrozenFiles, SourceError, blocks, extended};

/// Maximum size of a message, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the data that is added to a message at once, in bytes.
const PART_BYTES: usize = 256 << 10;
/// Assumed size of the numbers of a change or block in a message, in bytes.
const NUMBERS_BYTES: usize = 64;
/// Maximum size of the changes that are kept in memory while the agent stands still, in bytes.
const HELD_BYTES_MAX: usize = 64 << 20;
/// Longest time without a message while HOME is read. The other node waits for a minute.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Packs changes into messages and sends the messages, or holds them back for a while.
pub(crate) struct Outbox<'a> {
    send: &'a mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    /// The next message, and its size.
    next: Vec<Change>,
    bytes: usize,
    /// None while messages are sent at once.
    held: Option<Held>,
    /// None unless the agent stands still.
    frozen: Option<(&'a dyn Freezer, FrozenFiles)>,
    /// Size of all messages that were sent, and the time of the last one.
    sent_bytes: usize,
    sent: Instant,
}

/// Complete messages that wait while the agent stands still.
struct Held {
    messages: Vec<Vec<Change>>,
    bytes: usize,
    began: Instant,
    /// Maximum time for which the agent may stand still.
    limit: Duration,
}

/// Returns the size of a change without blocks in a message, in bytes.
fn header_bytes(change: &Change) -> usize {
    let extended = change.extended.as_ref().map_or(0, extended::bytes);
    change.path.len() + change.target.len() + extended + NUMBERS_BYTES
}

/// A changed file whose blocks are being added.
pub(crate) struct ChangedFile {
    /// The change without blocks.
    pub(crate) header: Change,
    /// True if the next message has the header.
    is_open: bool,
}

impl ChangedFile {
    pub(crate) fn new(header: Change) -> Self {
        Self { header, is_open: false }
    }
}

impl<'a> Outbox<'a> {
    pub(crate) fn new(send: &'a mut dyn FnMut(Vec<Change>) -> io::Result<()>) -> Self {
        let sent = Instant::now();
        Self { send, next: Vec::new(), bytes: 0, held: None, frozen: None, sent_bytes: 0, sent }
    }

    pub(crate) fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }

    /// Fails if the agent has stood still for too long. Sends a sign of life if the other node has
    /// waited for long.
    pub(crate) fn check_time(&mut self) -> Result<(), SourceError> {
        let may_go_on: bool = self.prolong()?;
        match &self.held {
            Some(held) if held.began.elapsed() < held.limit => Ok(()),
            Some(_) if may_go_on => self.send_held(),
            Some(held) => {
                let read = self.frozen.as_ref().map(|(_, read)| read.clone()).unwrap_or_default();
                Err(SourceError::TooSlow { max: held.limit, read })
            }
            None if self.sent.elapsed() >= SILENCE_MAX => self.send(Vec::new(), 0),
            None => Ok(()),
        }
    }

    /// Returns whether the freeze may outlast its limits. Fails if such a freeze has ended.
    pub(crate) fn prolong(&self) -> Result<bool, SourceError> {
        let Some((agent, read)) = &self.frozen else { return Ok(false) };
        match agent.prolong(read) {
            false if self.held.is_none() => {
                Err(SourceError::Freeze(io::Error::other("the copy has made no progress")))
            }
            may_go_on => Ok(may_go_on),
        }
    }

    /// Notes a file that the pass begins to read.
    pub(crate) fn note_file(&mut self, path: &[u8], bytes: u64) {
        if let Some((_, read)) = &mut self.frozen {
            read.add(path, bytes);
        }
    }

    fn send(&mut self, message: Vec<Change>, bytes: usize) -> Result<(), SourceError> {
        self.prolong()?;
        (self.send)(message).map_err(SourceError::Send)?;
        (self.sent_bytes, self.sent) = (self.sent_bytes + bytes, Instant::now());
        Ok(())
    }

    /// Adds a change without blocks.
    pub(crate) fn put(&mut self, change: Change) -> Result<(), SourceError> {
        let bytes = header_bytes(&change);
        if self.bytes + bytes > MESSAGE_BYTES_MAX {
            self.finish_message()?;
        }
        self.bytes += bytes;
        self.next.push(change);
        Ok(())
    }

    /// Adds a block of a file.
    pub(crate) fn put_block(
        &mut self,
        file: &mut ChangedFile,
        block: &blocks::Block<'_>,
    ) -> Result<(), SourceError> {
        let Some((data, _)) = block.content else {
            return self.put_part(file, block.offset, &[], block.bytes);
        };
        for (index, part) in data.chunks(PART_BYTES).enumerate() {
            self.put_part(file, block.offset + (index * PART_BYTES) as u64, part, 0)?;
        }
        Ok(())
    }

    /// Adds data, or a number of zeros. Extends the last block if the new part follows it.
    fn put_part(
        &mut self,
        file: &mut ChangedFile,
        offset: u64,
        data: &[u8],
        zeros: u64,
    ) -> Result<(), SourceError> {
        let bytes = data.len() + NUMBERS_BYTES;
        if self.bytes + bytes + header_bytes(&file.header) > MESSAGE_BYTES_MAX {
            self.finish_message()?;
            file.is_open = false;
        }
        if !file.is_open {
            self.put(file.header.clone())?;
            file.is_open = true;
        }
        self.bytes += bytes;
        let blocks = self.next.last_mut().map(|change| &mut change.blocks);
        let Some(blocks) = blocks else { return Ok(()) };
        if let Some(last) = blocks.last_mut()
            && last.offset + last.data.len() as u64 + last.zeros == offset
            && (last.zeros > 0) == (zeros > 0)
        {
            last.data.extend_from_slice(data);
            last.zeros += zeros;
        } else {
            blocks.push(Block { offset, data: data.to_vec(), zeros });
        }
        Ok(())
    }

    /// Completes a file. Without changed blocks, the file is sent only if `is_changed`.
    pub(crate) fn finish_file(
        &mut self,
        file: ChangedFile,
        is_changed: bool,
    ) -> Result<bool, SourceError> {
        if is_changed && !file.is_open {
            self.put(file.header)?;
            return Ok(true);
        }
        Ok(file.is_open)
    }

    /// Completes the message and sends it, or holds it back.
    pub(crate) fn finish_message(&mut self) -> Result<(), SourceError> {
        if self.next.is_empty() {
            return Ok(());
        }
        let message = std::mem::take(&mut self.next);
        let bytes = std::mem::take(&mut self.bytes);
        let Some(held) = &mut self.held else { return self.send(message, bytes) };
        held.messages.push(message);
        held.bytes += bytes;
        if held.bytes <= HELD_BYTES_MAX {
            Ok(())
        } else if self.prolong()? {
            self.send_held()
        } else {
            Err(SourceError::TooMuchChanged { mib: HELD_BYTES_MAX >> 20 })
        }
    }

    /// Holds back all further messages, because the agent stands still for at most `limit`.
    pub(crate) fn hold(&mut self, agent: &'a dyn Freezer, limit: Duration) {
        self.held = Some(Held { messages: Vec::new(), bytes: 0, began: Instant::now(), limit });
        self.frozen = Some((agent, FrozenFiles::default()));
    }

    fn send_held(&mut self) -> Result<(), SourceError> {
        let held = self.held.take().into_iter().flat_map(|held| held.messages);
        held.into_iter().try_for_each(|message| self.send(message, 0))
    }

    /// Sends the messages that were held back, and all further ones at once.
    pub(crate) fn release(&mut self) -> Result<(), SourceError> {
        self.frozen = None;
        self.send_held()
    }

    /// Returns whether the freeze has outlasted its limits, so that its changes may have been sent.
    pub(crate) fn has_overrun(&self) -> bool {
        self.frozen.is_some() && self.held.is_none()
    }

    /// Drops all changes that were not sent, and sends further ones at once.
    pub(crate) fn discard(&mut self) {
        (self.held, self.frozen, self.next, self.bytes) = (None, None, Vec::new(), 0);
    }
}
