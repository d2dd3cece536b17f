//! Tests that are too slow for every run. `scripts/test --long` runs them.

mod moving_in;
mod sticky;
mod upgrade;
