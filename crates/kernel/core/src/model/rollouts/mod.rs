//! Changes of definitions, and the files and secrets that changes bring to agents.

pub(super) mod bundle;
pub(super) mod change;
pub(super) mod parts;
pub(super) mod rollout;
pub(super) mod secret;
pub(super) mod spec_fields;
