//! Tests that are too slow for every run. `scripts/test --long` runs them.

mod sticky;
mod upgrade;
