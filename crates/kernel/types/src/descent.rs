//! Says which state of a HOME follows which, and with which state a host starts an agent.
//!
//! # Problem
//! A node may return with an empty disk or with an old image of its disk, and an operator may
//! restore an earlier state. A copy that follows such a HOME blindly loses the last good state.
//!
//! # Choice
//! Each HOME belongs to a *line*. A line begins whenever a node creates or installs a HOME, and
//! ends when the machine restarts. Within a line, only the agent changes the files.
//!
//! # Guarantees
//! - A copy follows only its own line, or a line that began with the last state of its own line.
//!   The keeper saves the copy before any other state replaces the copy.
//! - A host never starts an agent with an empty HOME under a generation that has run there, or
//!   for which the leader has chosen a state there.
//!
//! Example: a copy is of line 7. The agent moves, and the new node begins line 9 with the last
//! state of line 7, so the copy follows. An import begins line 4, so the keeper saves the copy
//! first.

/// The place of a state among the states of a HOME.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Descent {
    /// Random number of the line; 0 if release 0.2.0 made the state.
    pub line: u64,
    /// The line with whose last state this line began; 0 for none.
    pub continues: u64,
}

impl Descent {
    /// Returns whether this state may replace a state of the line `earlier` without a loss.
    ///
    /// Nodes of release 0.2.0 name no lines, so their states always count as successors.
    pub fn succeeds(self, earlier: u64) -> bool {
        self.line == 0 || earlier != 0 && [self.line, self.continues].contains(&earlier)
    }
}

/// The agent that made a state of a HOME. States of later owners are newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// An agent of the same name in an earlier cluster, with its uid there.
    OtherCluster(u32),
    /// A deleted agent of the same name, with its uid. Uids rise, so a later agent has a higher uid.
    Deleted(u32),
    /// The present agent.
    Present,
}

impl Owner {
    /// Returns the owner of a state for the agent with the uid `present`.
    ///
    /// A state of this cluster has a `uid`. A state of another cluster has the uid 0, and a
    /// `foreign_uid`.
    pub fn of(present: u32, uid: u32, foreign_uid: u32) -> Self {
        match uid {
            0 => Self::OtherCluster(foreign_uid),
            uid if uid == present => Self::Present,
            uid => Self::Deleted(uid),
        }
    }
}

/// The rank of a state among the states of one name. A newer state has a higher rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Standing {
    /// The agent that made the state.
    pub owner: Owner,
    /// Generation under which that agent last used the HOME.
    pub generation: u64,
}

/// The state with which a host starts an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The HOME that the node has.
    Home,
    /// The copy that the node has. The host saves the HOME that the copy replaces.
    Copy,
    /// A new, empty HOME.
    Empty,
    /// The agent does not start, because the node has lost the HOME in which the agent ran.
    Lost,
}

impl Start {
    /// Decides with which of the node's states an agent starts under `generation`.
    ///
    /// `has_run` says whether the agent has had a HOME on this node under that generation.
    pub fn with(
        home: Option<Standing>,
        copy: Option<Standing>,
        generation: u64,
        has_run: bool,
    ) -> Self {
        match home {
            _ if home == Some(Standing { owner: Owner::Present, generation }) => Self::Home,
            _ if has_run => Self::Lost,
            // A HOME has everything that a copy of the same generation has.
            _ if copy > home => Self::Copy,
            Some(_) => Self::Home,
            None => Self::Empty,
        }
    }

    /// Returns the start of an agent that the leader has placed for a state on this very node, if
    /// `is_expected`. That state may be gone by the time of the start.
    #[must_use]
    pub fn expecting(self, is_expected: bool) -> Self {
        if is_expected && self == Self::Empty { Self::Lost } else { self }
    }
}

/// Another node's request for the newest state of a HOME.
#[derive(Clone, Copy, Debug)]
pub struct Fetch {
    /// Present generation of the agent.
    pub generation: u64,
    /// Lowest generation of the state that the leader expects; none if there may be no state yet.
    pub generation_min: Option<u64>,
    /// Set if the caller is about to start the agent, and not set for a keeper.
    pub is_for_start: bool,
}

impl Fetch {
    /// Returns whether a node may answer with its `newest` state, or with an empty HOME if the node
    /// has no state. A wrong answer would replace the caller's copy, and would look current.
    ///
    /// `last_run` reads the generation under which the agent last had a HOME on the node.
    pub fn is_met_by(
        self,
        newest: Option<Standing>,
        last_run: impl FnOnce() -> Option<u64>,
    ) -> bool {
        let Some(newest) = newest else {
            return self.generation_min.is_none() && last_run().is_none();
        };
        let is_own = newest.owner == Owner::Present;
        let generation = if is_own { newest.generation } else { 0 };
        if self.generation_min.is_some_and(|least| generation < least) {
            return false;
        }
        // An agent that is about to start takes the newest state that the leader has found.
        self.is_for_start
            || generation == self.generation
            || is_own && last_run().is_none_or(|last| last <= generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_line_or_its_continuation_succeeds() {
        let moved = Descent { line: 9, continues: 7 };
        assert!(moved.succeeds(9) && moved.succeeds(7));
        assert!(!moved.succeeds(4));
        assert!(!Descent { line: 4, continues: 0 }.succeeds(0), "the copy's line is unknown");
        assert!(Descent::default().succeeds(7), "the source is of release 0.2.0");
    }

    #[test]
    fn a_host_takes_its_newest_state_and_never_replaces_a_lost_home() {
        let state = |uid, generation| Some(Standing { owner: Owner::of(50, uid, 60), generation });
        assert_eq!(Start::with(state(50, 3), state(50, 2), 3, true), Start::Home);
        assert_eq!(Start::with(state(50, 1), state(50, 2), 3, false), Start::Copy);
        assert_eq!(Start::with(state(50, 2), state(50, 2), 3, false), Start::Home);
        assert_eq!(Start::with(state(40, 9), state(41, 1), 1, false), Start::Copy);
        assert_eq!(Start::with(state(0, 9), state(40, 1), 1, false), Start::Copy);
        assert_eq!(Start::with(None, None, 1, false), Start::Empty);
        assert_eq!(Start::with(None, None, 1, true), Start::Lost);
        assert_eq!(Start::with(None, None, 2, false).expecting(true), Start::Lost);
        assert_eq!(Start::with(state(50, 1), state(50, 2), 3, true), Start::Lost);
    }
}
