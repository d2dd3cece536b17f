//! Limits how long a group stays frozen, whoever has frozen the group.
//!
//! Copies, backups and the turns of a crowded node freeze an agent independently, and a copy may
//! hang on a slow disk. Overlapping holders therefore share one freeze, which a timer thread ends
//! after [`FREEZE_MAX`]. A break follows each freeze, so that the agent can serve its connections.
//! The sleep of an agent has no such limit. A copy for which an answer waits may prolong its freeze
//! step by step, so that the timer still ends a copy that hangs.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Write},
    path::{Display, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use fleet_types::limits::FREEZE_SECONDS_MAX;

use crate::{Group, Thawer, cgroup::GroupError};

/// Longest freeze of a group that is not asleep.
pub const FREEZE_MAX: Duration = Duration::from_secs(FREEZE_SECONDS_MAX);
/// Longest break after a freeze. A shorter freeze gets a break of its own length, so that frequent
/// copies hardly wait.
pub const BREAK_MAX: Duration = Duration::from_millis(500);
/// Pause between two checks of a freeze that a holder has prolonged beyond the limit.
const PROLONGED_POLL: Duration = Duration::from_millis(50);

/// An uninterrupted time in which a group is frozen.
struct Freeze {
    since: Instant,
    /// Each holder has a clone. The file stays open, because this process may have no file
    /// descriptor left when the group must thaw.
    switch: Arc<File>,
    holders: usize,
    /// Number of the holders that have prolonged the freeze, and the end that they have asked for.
    prolonging: usize,
    prolonged_until: Instant,
}

impl Freeze {
    fn is_overdue(&self, limit: Duration) -> bool {
        self.since.elapsed() >= limit
            && (self.prolonging == 0 || self.prolonged_until <= Instant::now())
    }
}

/// The freezes and breaks of all groups, by the path of the group.
pub(crate) struct Freezes {
    frozen: HashMap<PathBuf, Freeze>,
    break_ends: HashMap<PathBuf, Instant>,
    pub(crate) limit: Duration,
    has_timer: bool,
}

impl Default for Freezes {
    fn default() -> Self {
        Self {
            frozen: HashMap::new(),
            break_ends: HashMap::new(),
            limit: FREEZE_MAX,
            has_timer: false,
        }
    }
}

impl Freezes {
    pub(crate) fn is_frozen(&self, group: &Group) -> bool {
        self.frozen.contains_key(group.path())
    }

    /// Returns the remaining time of a group's break; zero if the group may be frozen.
    pub(crate) fn break_left(&self, group: &Group) -> Duration {
        let end: Option<&Instant> = self.break_ends.get(group.path());
        end.map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }

    /// Returns the freeze of a holder, unless the timer has ended that freeze.
    fn of(&mut self, hold: &Hold) -> Option<&mut Freeze> {
        self.frozen.get_mut(hold.group.path()).filter(|it| Arc::ptr_eq(&it.switch, &hold.switch))
    }

    /// Ends the freeze of a group for all holders, and begins the break.
    fn end(&mut self, group: &Group, thawer: &Thawer) {
        let Some(freeze) = self.frozen.remove(group.path()) else { return };
        if group.sleep_note().is_some() {
            return;
        }
        // The open switch fails if the agent has got a new group, which a later holder may have
        // frozen.
        match freeze.switch.as_ref().write_all(b"0").or_else(|_| group.thaw()) {
            Ok(()) => thawer.forget(group),
            // The thawer still knows the group and thaws it at the latest when this process ends.
            Err(error) => {
                let group: Display<'_> = group.path().display();
                tracing::error!(%group, %error, "a control group stays frozen");
            }
        }
        let length: Duration = freeze.since.elapsed().min(BREAK_MAX);
        self.break_ends.insert(group.path().to_owned(), Instant::now() + length);
    }

    /// Ends the freezes that have reached the limit. Returns the time until the next check; none
    /// if no freeze and no break is left.
    fn expire(&mut self, thawer: &Thawer) -> Option<Duration> {
        let overdue = self.frozen.iter().filter(|(_, it)| it.is_overdue(self.limit));
        let overdue: Vec<Group> = overdue.map(|(path, _)| Group::new(path.clone())).collect();
        overdue.iter().for_each(|group| self.end(group, thawer));
        self.break_ends.retain(|_, end| *end > Instant::now());
        self.has_timer = !self.frozen.is_empty() || !self.break_ends.is_empty();
        // A later freeze also expires later, so nothing has to wake the timer.
        let oldest: Option<Duration> = self.frozen.values().map(|it| it.since.elapsed()).max();
        let left: Option<Duration> = self.limit.checked_sub(oldest.unwrap_or_default());
        self.has_timer.then(|| left.unwrap_or(PROLONGED_POLL))
    }

    fn start_timer(&mut self, thawer: &Thawer) -> io::Result<()> {
        if self.has_timer {
            return Ok(());
        }
        let thawer: Thawer = thawer.clone();
        thread::Builder::new().name("freezes".into()).spawn(move || {
            loop {
                let Some(pause) = thawer.freezes().expire(&thawer) else { return };
                thread::sleep(pause);
            }
        })?;
        self.has_timer = true;
        Ok(())
    }
}

/// Keeps a group frozen until this value is dropped, or until the freeze reaches the limit.
pub(crate) struct Hold {
    group: Group,
    thawer: Thawer,
    switch: Arc<File>,
    is_prolonging: bool,
}

impl Hold {
    /// Begins or joins the freeze of a group; none during the group's break. Does not wait for the
    /// processes.
    pub(crate) fn take(group: &Group, thawer: &Thawer) -> Result<Option<Self>, GroupError> {
        let mut switch: File = group.open_switch()?;
        let freezes: &mut Freezes = &mut thawer.freezes();
        if !freezes.break_left(group).is_zero() {
            return Ok(None);
        }
        freezes.start_timer(thawer).map_err(group.error())?;
        thawer.note(group);
        let since: Instant = Instant::now();
        switch.write_all(b"1").map_err(group.error())?;
        let switch: Arc<File> = Arc::new(switch);
        let new = Freeze { since, switch, holders: 0, prolonging: 0, prolonged_until: since };
        let freeze: &mut Freeze = freezes.frozen.entry(group.path().to_owned()).or_insert(new);
        freeze.holders += 1;
        let switch: Arc<File> = freeze.switch.clone();
        Ok(Some(Self {
            group: group.clone(),
            thawer: thawer.clone(),
            switch,
            is_prolonging: false,
        }))
    }

    /// Keeps the timer from ending the freeze for `time`, unless this value is dropped earlier.
    /// Returns false if the freeze has ended already.
    pub(crate) fn prolong(&mut self, time: Duration) -> bool {
        let freezes: &mut Freezes = &mut self.thawer.freezes();
        let Some(freeze) = freezes.of(self) else { return false };
        freeze.prolonging += usize::from(!std::mem::replace(&mut self.is_prolonging, true));
        freeze.prolonged_until = freeze.prolonged_until.max(Instant::now() + time);
        true
    }

    /// Returns whether the group has been frozen ever since [`Hold::take`].
    pub(crate) fn is_intact(&self) -> bool {
        self.thawer.freezes().of(self).is_some()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let freezes: &mut Freezes = &mut self.thawer.freezes();
        let Some(freeze) = freezes.of(self) else { return };
        freeze.holders -= 1;
        freeze.prolonging -= usize::from(self.is_prolonging);
        if freeze.holders == 0 {
            freezes.end(&self.group, &self.thawer);
        }
    }
}
