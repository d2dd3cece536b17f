//! Lets a loop carry out each record's work in the background, so that a slow one delays no other.

use std::{collections::BTreeMap, future::pending};

use tokio::task::{AbortHandle, JoinSet};

/// At most one running job for each key. Dropping this value aborts all jobs.
pub struct Jobs<K> {
    by_key: BTreeMap<K, AbortHandle>,
    tasks: JoinSet<()>,
}

impl<K> Default for Jobs<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), tasks: JoinSet::new() }
    }
}

impl<K: Ord> Jobs<K> {
    /// Frees the keys of the jobs that have ended.
    ///
    /// Call this before the loop reads the state. Otherwise a job could end in between, and the
    /// loop would start the finished work again.
    pub fn forget_ended(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        self.by_key.retain(|_, job| !job.is_finished());
    }

    /// Starts the job that `create` returns, unless `key` has a job.
    pub fn start<F>(&mut self, key: K, create: impl FnOnce() -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.by_key
            .entry(key)
            .or_insert_with(|| self.tasks.spawn(fleet_runtime::task::boxed(create())));
    }

    /// Returns whether all keys are free.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Returns once a job has ended.
    pub async fn next_end(&mut self) {
        match self.tasks.join_next().await {
            Some(ended) => ended.expect("no job panics"),
            None => pending().await,
        }
    }
}
