//! Tells listeners which records an applied entry changed.

use std::{collections::BTreeSet, sync::Arc};

use fleet_core::Key;

/// Keys of the records that one log entry changed.
pub type Changes = Arc<BTreeSet<Key>>;
