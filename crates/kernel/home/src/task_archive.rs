//! The file that holds the inputs or the result of a task.
//!
//! An archive has the bytes of all files, an `ArchiveIndex`, and the length of the index in four
//! big-endian bytes. The index has a digest for each block, and the replicated state has the digest
//! of the index. A reader therefore verifies each block before it hands the block out.
//!
//! A result lies in a HOME, where the tasks of other callers could read it. So its blocks and its
//! index are encrypted, each with a tag at its end, and the highest bit of the length is set.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    os::unix::fs::FileExt,
};

use fleet_proto::{
    storage::{ArchiveEntry, ArchiveIndex, TaskArchive},
    v1::TaskFile,
};
use fleet_types::{
    check_file_name,
    limits::{TASK_FILES_BYTES_MAX, TASK_FILES_MAX},
};
use prost::Message;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use sha2::{Digest, Sha256};

/// Name of the entry with the agent's reply. No file can have this name.
pub const REPLY: &str = "";
/// Size of a block, in bytes. This size is part of the format.
const BLOCK_BYTES: u64 = 512 << 10;
/// Largest index, in bytes.
const INDEX_BYTES_MAX: u64 = 1 << 20;
/// The bit in the length of the index that marks an encrypted archive.
const ENCRYPTED: u32 = 1 << 31;
/// The place of the index, which no block has.
const INDEX: Place = (u32::MAX as usize, 0);

/// The number of an entry, and the number of one of its blocks.
type Place = (usize, usize);

/// Encrypts one archive. The default leaves an archive plain.
#[derive(Clone, Debug, Default)]
pub struct Cipher(Option<LessSafeKey>);

impl Cipher {
    /// Takes 32 bytes that serve no other archive, or no bytes for a plain archive.
    pub fn new(key: &[u8]) -> Self {
        Self(UnboundKey::new(&CHACHA20_POLY1305, key).ok().map(LessSafeKey::new))
    }

    fn nonce((entry, block): Place) -> Nonce {
        let number: u128 = ((entry as u128) << 64) | block as u128;
        let [_, _, _, _, bytes @ ..] = number.to_be_bytes();
        Nonce::assume_unique_for_key(bytes)
    }

    fn tag_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |it| it.algorithm().tag_len() as u64)
    }

    /// Returns the room that these entries take in the file.
    fn stored_bytes(&self, entries: &[ArchiveEntry]) -> u64 {
        entries.iter().map(|it| it.size + self.tag_bytes() * it.blocks.len() as u64).sum()
    }

    pub(crate) fn encrypt(&self, place: Place, bytes: &mut Vec<u8>) {
        if let Some(key) = &self.0 {
            key.seal_in_place_append_tag(Self::nonce(place), Aad::empty(), bytes)
                .expect("a block is short");
        }
    }

    fn decrypt(&self, place: Place, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if let Some(key) = &self.0 {
            let plain = key.open_in_place(Self::nonce(place), Aad::empty(), &mut bytes);
            let length: usize = plain.map_err(|_| altered())?.len();
            bytes.truncate(length);
        }
        Ok(bytes)
    }
}

fn altered() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the stored bytes do not fit their digest")
}

fn read_at(file: &File, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
    let mut data: Vec<u8> = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
    match file.read_exact_at(&mut data, offset) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(altered()),
        read => read.map(|()| data),
    }
}

/// Gives `sink` each block of a file with its number, and returns the file's entry for the index.
pub(crate) fn copy_entry(
    name: &str,
    mut source: impl Read,
    mut sink: impl FnMut(usize, &mut Vec<u8>) -> io::Result<()>,
) -> io::Result<ArchiveEntry> {
    let mut entry: ArchiveEntry = ArchiveEntry { name: name.into(), ..ArchiveEntry::default() };
    let mut whole: Sha256 = Sha256::new();
    let mut block: Vec<u8> = Vec::new();
    while source.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        whole.update(&block);
        entry.blocks.push(Sha256::digest(&block).to_vec());
        entry.size += block.len() as u64;
        sink(entry.blocks.len() - 1, &mut block)?;
        block.clear();
    }
    entry.sha256 = const_hex::encode(whole.finalize());
    Ok(entry)
}

/// An open archive. Errors of the kind `InvalidData` mean that somebody has changed the archive.
#[derive(Debug)]
pub struct Archive {
    file: File,
    entries: Vec<ArchiveEntry>,
    digest: Vec<u8>,
    cipher: Cipher,
}

impl Archive {
    /// Adds the index to a file that has the bytes of `entries`.
    pub(crate) fn finish(
        file: File,
        entries: Vec<ArchiveEntry>,
        cipher: Cipher,
    ) -> io::Result<Self> {
        let start: u64 = cipher.stored_bytes(&entries);
        let index: ArchiveIndex = ArchiveIndex { entries };
        let mut bytes: Vec<u8> = index.encode_to_vec();
        let digest: Vec<u8> = Sha256::digest(&bytes).to_vec();
        cipher.encrypt(INDEX, &mut bytes);
        let mark: u32 = if cipher.0.is_some() { ENCRYPTED } else { 0 };
        bytes.extend((u32::try_from(bytes.len()).map_err(io::Error::other)? | mark).to_be_bytes());
        file.set_len(start)?;
        file.write_all_at(&bytes, start)?;
        Ok(Self { file, entries: index.entries, digest, cipher })
    }

    /// Reads the index, which an agent may have written. A plain archive opens with any cipher.
    pub(crate) fn open(file: File, cipher: Cipher) -> io::Result<Self> {
        let end: u64 = file.metadata()?.len().checked_sub(4).ok_or_else(altered)?;
        let length: [u8; 4] = read_at(&file, end, 4)?.try_into().map_err(|_| altered())?;
        let length: u32 = u32::from_be_bytes(length);
        let is_encrypted: bool = length & ENCRYPTED != 0;
        let cipher: Cipher = if is_encrypted { cipher } else { Cipher::default() };
        let length: u64 = (length & !ENCRYPTED).into();
        if length > end.min(INDEX_BYTES_MAX) || is_encrypted && cipher.0.is_none() {
            return Err(altered());
        }
        let bytes: Vec<u8> = cipher.decrypt(INDEX, read_at(&file, end - length, length)?)?;
        let ArchiveIndex { entries } = ArchiveIndex::decode(&*bytes).map_err(|_| altered())?;
        let size: u64 = entries.iter().map(|it| it.size).fold(0, u64::saturating_add);
        let is_valid: bool = size <= TASK_FILES_BYTES_MAX
            && entries.len() <= TASK_FILES_MAX + 1
            && entries.iter().all(|it| it.name == REPLY || check_file_name(&it.name).is_ok());
        let digest: Vec<u8> = Sha256::digest(&bytes).to_vec();
        is_valid.then_some(Self { file, entries, digest, cipher }).ok_or_else(altered)
    }

    /// Fails unless this is the archive that the replicated state describes.
    pub fn verified(self, expected: &TaskArchive) -> io::Result<Self> {
        (self.digest == expected.digest).then_some(self).ok_or_else(altered)
    }

    /// Returns the description for the replicated state.
    pub fn describe(&self, key: u64) -> TaskArchive {
        TaskArchive {
            key,
            size: self.entries.iter().map(|it| it.size).sum(),
            result_bytes: self.entries.iter().find(|it| it.name == REPLY).map_or(0, |it| it.size),
            files: self.entries.iter().map(|it| u32::from(it.name != REPLY)).sum(),
            digest: self.digest.clone(),
        }
    }

    /// Lists the files and the reply.
    pub fn files(&self) -> impl Iterator<Item = TaskFile> {
        self.entries.iter().map(|it| TaskFile {
            name: it.name.clone(),
            size_bytes: it.size,
            sha256: it.sha256.clone(),
            executable: it.executable,
        })
    }

    /// Returns the bytes of a file from `offset` to the end of their block; none beyond the file.
    pub fn read(&self, name: &str, offset: u64) -> io::Result<Vec<u8>> {
        let found = self.entries.iter().enumerate().find(|(_, it)| it.name == name);
        let Some((position, entry)) = found.filter(|(_, it)| offset < it.size) else {
            return Ok(Vec::new());
        };
        let tag_bytes: u64 = self.cipher.tag_bytes();
        let start: u64 = self.cipher.stored_bytes(&self.entries[..position])
            + offset / BLOCK_BYTES * (BLOCK_BYTES + tag_bytes);
        let skipped: u64 = offset % BLOCK_BYTES;
        let bytes: u64 = BLOCK_BYTES.min(entry.size - (offset - skipped)) + tag_bytes;
        let number: usize = usize::try_from(offset / BLOCK_BYTES).map_err(io::Error::other)?;
        let mut block: Vec<u8> =
            self.cipher.decrypt((position, number), read_at(&self.file, start, bytes)?)?;
        if entry.blocks.get(number) != Some(&Sha256::digest(&block).to_vec()) {
            return Err(altered());
        }
        block.drain(..usize::try_from(skipped).map_err(io::Error::other)?);
        Ok(block)
    }
}
