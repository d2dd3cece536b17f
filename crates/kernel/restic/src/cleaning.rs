//! Deletes snapshots and their data, also from a target that is full.
//!
//! Restic needs room for a lock and a new index before it deletes data. So the repository has a
//! *reserve* of files without meaning, which the leader deletes when it needs their room.

use ring::rand::{SecureRandom, SystemRandom};

use crate::{Effort, Restic, ResticError, objects::Action};

/// Size of the first file of the reserve, in bytes. Each further file is twice as large, so that
/// the reserve grows without a moment in which it is missing.
const FIRST_FILE_BYTES: usize = 128 << 10;
/// Fewest and most files of the reserve, which then has nearly 1 MiB or 64 MiB.
const FILES_MIN: u32 = 3;
const FILES_MAX: u32 = 9;
/// Bytes of HOMEs for each byte of the reserve.
const DATA_PER_RESERVE: u64 = 100;
/// Most snapshots that one call of restic forgets.
const FORGET_MAX: usize = 1_000;
/// The command that deletes all unneeded data. None may stay, because of purged HOMEs.
const PRUNE: [&str; 4] = ["prune", "--quiet", "--max-unused", "0"];

fn reserve_file(number: u32) -> String {
    format!("fleet-cluster-reserve-{number}")
}

impl Restic {
    /// Fills the reserve up to the size for HOMEs of `home_bytes`.
    ///
    /// # Errors
    /// When the target takes only a part of the reserve.
    pub fn fill_reserve(&self, home_bytes: u64) -> Result<(), ResticError> {
        let units: u64 = home_bytes / DATA_PER_RESERVE / FIRST_FILE_BYTES as u64;
        let files: u32 = (units.max(1).ilog2() + 1).clamp(FILES_MIN, FILES_MAX);
        if self.object(&reserve_file(files - 1), Action::Find)?.is_some() {
            return Ok(());
        }
        for number in 0..files {
            // A target that compresses would need no room for zeros.
            let mut noise: Vec<u8> = vec![0; FIRST_FILE_BYTES << number];
            SystemRandom::new().fill(&mut noise).expect("the kernel has random bytes");
            self.create_object(&reserve_file(number), &noise)?;
        }
        Ok(())
    }

    fn release_reserve(&self) -> Result<(), ResticError> {
        (0..FILES_MAX)
            .rev()
            .try_for_each(|it| self.object(&reserve_file(it), Action::Remove).map(drop))
    }

    /// Runs a command that needs the repository for itself, in spite of abandoned locks and of a
    /// full target.
    pub(crate) fn run_alone(&self, effort: Effort, arguments: &[&str]) -> Result<(), ResticError> {
        self.alone(|| self.run(effort, arguments))
    }

    /// Like [`Self::run_alone`], for a command that `run` starts.
    pub(crate) fn alone(
        &self,
        run: impl Fn() -> Result<Vec<u8>, ResticError>,
    ) -> Result<(), ResticError> {
        let mut has_unlocked: bool = false;
        let mut has_released: bool = false;
        loop {
            match run() {
                Err(ResticError::Locked(_)) if !has_unlocked => {
                    has_unlocked = true;
                    self.remove_abandoned_locks()?;
                }
                Err(ResticError::Full(_)) if !has_released => {
                    has_released = true;
                    self.release_reserve()?;
                }
                done => return done.map(drop),
            }
        }
    }

    /// Removes snapshots by their whole ids. Their data stays until [`Self::prune`].
    ///
    /// # Errors
    /// When the repository is locked or cannot be changed.
    pub fn forget(&self, snapshots: &[&str], may_be_full: bool) -> Result<(), ResticError> {
        let remove = |id: &&str| -> Result<(), ResticError> {
            self.object(&format!("snapshots/{id}"), Action::Remove).map(drop)
        };
        if may_be_full && snapshots.iter().try_for_each(remove).is_ok() {
            return Ok(());
        }
        snapshots.chunks(FORGET_MAX).try_for_each(|some| {
            self.run_alone(Effort::Lookup, &[&["forget", "--quiet"], some].concat())
        })
    }

    /// Deletes the data that no snapshot needs. Returns false if some of that data stays for lack
    /// of room, because it shares objects with needed data.
    ///
    /// # Errors
    /// When the repository is locked or damaged, or cannot be changed.
    pub fn prune(&self, may_be_full: bool) -> Result<bool, ResticError> {
        if !may_be_full {
            match self.run_alone(Effort::Transfer, &PRUNE) {
                Err(ResticError::Full(_)) => {}
                done => return done.map(|()| true),
            }
        }
        let rewriting = |size: &str| -> Result<(), ResticError> {
            self.run_alone(Effort::Upkeep, &[&PRUNE[..], &["--max-repack-size", size]].concat())
        };
        // A failure shows again below, if the room of the reserve is needed.
        let _ = self.release_reserve();
        rewriting("0")?;
        // Restic deletes old objects only after it has written all new ones, so each step makes
        // the room for the next.
        match ["64M", "2G", "1000T"].into_iter().try_for_each(rewriting) {
            Err(ResticError::Full(_)) => rewriting("0").map(|()| false),
            done => done.map(|()| true),
        }
    }
}
