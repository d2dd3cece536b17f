//! Receives the changes of a copy.

use std::{
    collections::HashSet,
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use fleet_proto::home::{KnownFile, KnownFiles, SyncEnd, SyncResponse, change};
use fleet_types::Descent;
use prost::Message;
use rustix::fs::OFlags;

use crate::{
    Abilities, CopyLabel, HomeStore, Skip, StoreError,
    attributes::Kind,
    blocks::BlockReader,
    error::{At, FileError},
    extended,
    hashes::Hashes,
    journal::{self, Journal, label_after},
    outbox::MESSAGE_BYTES_MAX,
    room::Admitted,
    store::{Basis, Growth, Work},
    tree::Tree,
    writer::{self, Writer},
};

/// Assumed size of the numbers of a file in a message, in bytes.
const NUMBERS_BYTES: usize = 32;

/// Receives the changes that make a copy equal to its HOME.
///
/// A complete copy changes only in [`Receiver::finish`]: a receiver that is dropped earlier changes
/// nothing. The first copy is written at once, but has no label before it is complete. The
/// copy of an earlier agent of the name stays until then, because the present agent may need it.
pub struct Receiver {
    store: HomeStore,
    uid: u32,
    /// Time before which the HOME was not read.
    pub(crate) began: SystemTime,
    /// Complete state to which the changes apply. Other operations may change it meanwhile.
    basis: Option<Basis>,
    /// Writes the first copy. Other operations wait.
    first: Option<(Work, Writer)>,
    /// Holds the copy of an earlier agent until the first message. Other operations wait.
    inheriting: Option<Work>,
    /// Directory of a first copy that replaces the copy of an earlier agent.
    successor: Option<PathBuf>,
    /// Changes of the basis.
    pub(crate) journal: Option<Journal>,
    /// The round so far, while it may still be deferred.
    small: Option<SyncResponse>,
    /// Room that the changes in the journal will take.
    growth: Growth,
    end: Option<SyncEnd>,
}

impl Receiver {
    pub(crate) fn start(store: &HomeStore, uid: u32) -> Result<Self, StoreError> {
        let began = SystemTime::now();
        let mut basis = store.basis(uid);
        let mut first = None;
        let mut inheriting = None;
        if basis.is_none() {
            let work = Work::start(store)?;
            // Another operation may have made a copy meanwhile.
            basis = store.basis(uid);
            match (&basis, store.copy_label()) {
                (Some(_), _) => {}
                (None, Some(_)) => inheriting = Some(work),
                (None, None) => first = Some(create_copy(work, uid)?),
            }
        }
        let store = store.clone();
        Ok(Self {
            store,
            uid,
            began,
            basis,
            first,
            inheriting,
            successor: None,
            journal: None,
            small: None,
            growth: Growth::default(),
            end: None,
        })
    }

    /// Lets a small round stay in the journal.
    pub(crate) fn deferring(self) -> Self {
        let small: Option<SyncResponse> = (self.base() != 0).then(SyncResponse::default);
        Self { small, ..self }
    }

    /// Returns the `base` of the copy for `SyncStart`; 0 if there is none, so that the caller has
    /// to send what [`Receiver::known`] lists.
    pub fn base(&self) -> u64 {
        self.basis.as_ref().map_or(0, |basis| basis.base)
    }

    /// Returns the kinds of changes that this node can apply, for `SyncStart`.
    pub fn abilities(&self) -> Abilities {
        abilities(&self.store)
    }

    /// Passes a list of everything that the copy has to `send`, in messages of about 1 MiB at most.
    pub fn known(
        &self,
        send: &mut dyn FnMut(KnownFiles) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        let Some(basis) = &self.basis else { return list(&self.store.path("copy"), send) };
        let _lock = self.store.lock_complete()?;
        self.check_basis()?;
        list(&basis.directory, send)
    }

    /// Returns an error if another operation has changed the basis.
    fn check_basis(&self) -> Result<(), StoreError> {
        if self.store.basis(self.uid) == self.basis { Ok(()) } else { Err(StoreError::Changed) }
    }

    /// Returns whether there are changes that apply to the copy, and not to a HOME that was left.
    fn changes_copy(&self) -> bool {
        let is_copy = |basis: &Basis| basis.directory != self.store.home();
        self.journal.is_some() && self.basis.as_ref().is_some_and(is_copy)
    }

    /// Takes the next message.
    pub fn add(&mut self, message: SyncResponse) -> Result<(), StoreError> {
        message.changes.iter().try_for_each(writer::check)?;
        self.end = message.end;
        if let Some(mut work) = self.inheriting.take() {
            let successor = work.link(&work.path("copy"), &Skip::default())?;
            let writer = Writer::new(Tree::new(&successor).at(&successor)?, self.uid);
            self.first = Some((work, writer));
            self.successor = Some(successor);
        }
        if let Some((work, writer)) = &mut self.first {
            let written: Result<(), StoreError> =
                message.changes.iter().try_for_each(|change| writer.apply(work, change));
            if written.as_ref().is_err_and(StoreError::lacks_room) && self.successor.is_none() {
                // A part of a copy helps nobody, and would keep the room from other copies.
                self.end = None;
                work.discard_copy()?;
                work.empty_trash()?;
            }
            return written;
        }
        message.changes.iter().for_each(|change| self.growth.add(change));
        let Some(mut small) = self.small.take() else { return self.write(&message) };
        let has_links: bool = message.changes.iter().any(|it| it.kind() == change::Kind::HardLink);
        small.changes.extend(message.changes);
        small.end = message.end;
        if has_links || small.encoded_len() > journal::ROUND_BYTES_MAX {
            return self.write(&small);
        }
        self.small = Some(small);
        Ok(())
    }

    fn write(&mut self, message: &SyncResponse) -> Result<(), StoreError> {
        if self.journal.is_none() && !message.changes.is_empty() {
            self.journal = Some(Journal::create(&self.store)?);
        }
        self.journal.as_mut().map_or(Ok(()), |journal| journal.add(message))
    }

    /// Puts a whole round on disk without applying it. Returns false if the round does more than
    /// change the files of the copy in place. `after` is the label of the new state.
    fn defer(&self, round: &SyncResponse, after: &CopyLabel) -> Result<bool, StoreError> {
        let Some(basis) = self.basis.as_ref().filter(|_| !round.changes.is_empty()) else {
            return Ok(false);
        };
        let mut work = Work::start_unrecovered(&self.store)?;
        let rank = |it: &CopyLabel| (it.uid, it.generation, it.is_final, it.origin);
        let is_next = |it: CopyLabel| it.base == basis.base && rank(&it) == rank(after);
        if !self.store.copy_label().is_some_and(is_next)
            || self.store.home().exists()
            || !self.growth.is_in_place(&basis.directory)?
        {
            return Ok(false);
        }
        let _room: Option<Admitted> = self.growth.admit(&self.store, &basis.directory, false)?;
        journal::append(&mut work, round, basis.base, self.began)?;
        Ok(true)
    }

    /// Changes the copy. Fails if the last message had no `end`.
    ///
    /// If the agent has left a HOME on this node, that HOME becomes a point. So does the copy, if
    /// the new state does not follow from the copy.
    pub fn finish(self) -> Result<CopyLabel, StoreError> {
        self.finish_with(|| {})
    }

    /// Like [`Receiver::finish`]. If the changes have a journal, calls `on_safe` before it applies
    /// them. From then on no power cut loses them, and each reader of the copy applies them first.
    pub fn finish_with(mut self, on_safe: impl FnOnce()) -> Result<CopyLabel, StoreError> {
        let end = self.end.as_ref().ok_or(StoreError::Incomplete)?;
        let label = label_after(&self.store, end, self.uid, self.began);
        let descent = Descent { line: end.line, continues: end.continues };
        if let Some(round) = self.small.take() {
            if self.defer(&round, &label)? {
                on_safe();
                return Ok(label);
            }
            self.write(&round)?;
        }
        let mut room: Option<Admitted> = None;
        let mut work = match self.first.take() {
            Some((mut work, writer)) => {
                writer.sync()?;
                if let Some(successor) = &self.successor {
                    work.leave_copy()?;
                    work.rename(successor, &work.path("copy"))?;
                }
                work
            }
            None => {
                let mut work = Work::start(&self.store)?;
                self.check_basis()?;
                let copy = self.store.copy_label().filter(|_| self.changes_copy());
                let saved: Option<CopyLabel> = copy.filter(|it| !descent.succeeds(it.origin.line));
                if let Some(basis) = self.basis.as_ref().filter(|_| self.journal.is_some()) {
                    let becomes_point: bool = saved.is_some() || !self.changes_copy();
                    room = self.growth.admit(&self.store, &basis.directory, becomes_point)?;
                }
                if let Some(copy) = saved {
                    work.save_copy(&copy)?;
                }
                work
            }
        };
        work.take_over_home(self.uid)?;
        match self.journal {
            Some(journal) => {
                journal.complete(&work, self.began)?;
                on_safe();
                journal::apply(&mut work)?;
            }
            None => {
                let before = self.store.copy_label();
                let before = before.map(|label| CopyLabel { synced: self.began, ..label });
                if before == Some(label) {
                    self.store.touch(self.began)?;
                } else {
                    work.label_copy(&label)?;
                }
            }
        }
        drop(room);
        // The next operation deletes what cannot be deleted now.
        let _ = work.trash.empty();
        Ok(label)
    }
}

/// Opens the first copy, or what an interrupted receiver has left of it.
fn create_copy(work: Work, uid: u32) -> Result<(Work, Writer), StoreError> {
    work.delete("copy.json")?;
    let copy = work.path("copy");
    fs::create_dir_all(&copy).at(&copy)?;
    let writer = Writer::new(Tree::new(&copy).at(&copy)?, uid);
    Ok((work, writer))
}

/// Returns the kinds of changes that the disk of `store` can take.
pub(crate) fn abilities(store: &HomeStore) -> Abilities {
    let takes_extended_attributes =
        fs::File::open(store.path("")).is_ok_and(extended::is_supported);
    Abilities { takes_extended_attributes }
}

/// Lists everything in `directory`.
pub(crate) fn list(
    directory: &Path,
    send: &mut dyn FnMut(KnownFiles) -> io::Result<()>,
) -> Result<(), StoreError> {
    let tree = Tree::new(directory).at(directory)?;
    let mut reader = BlockReader::default();
    let (mut known, mut bytes) = (KnownFiles::default(), 0);
    let mut linked = HashSet::new();
    tree.walk::<StoreError>(&Skip::default(), &mut |path, about| {
        if path.is_empty() {
            return Ok(());
        }
        let mut listed = KnownFile { path: path.into(), ..KnownFile::default() };
        if about.kind == Kind::File && about.links > 1 && !linked.insert(about.inode) {
            (listed.size, listed.is_further_name) = (about.size, true);
        } else if about.kind == Kind::File {
            let file = fs::File::from(tree.open(path, OFlags::RDONLY).at_inner(path)?);
            let mut hashes = Hashes::default();
            reader.read::<FileError>(&file, path, about.size, &mut |block| {
                hashes.push(&block, about.size);
                Ok(())
            })?;
            listed = hashes.to_known(path, about.size);
        }
        let more = listed.encoded_len() + NUMBERS_BYTES;
        if bytes > 0 && bytes + more > MESSAGE_BYTES_MAX {
            send(std::mem::take(&mut known)).map_err(StoreError::Send)?;
            bytes = 0;
        }
        bytes += more;
        known.files.push(listed);
        Ok(())
    })?;
    if known.files.is_empty() { Ok(()) } else { send(known).map_err(StoreError::Send) }
}
