//! A limit and a table that several modes share.

use std::{collections::BTreeMap, fmt::Debug};

/// Longest time until all agents are ready after the faults end, in seconds.
pub const HEALING: u64 = 120;

pub fn print_counts(counts: &BTreeMap<impl Debug, u32>) {
    println!("\n| fault | times |\n|---|---|");
    counts.iter().for_each(|(fault, times)| println!("| {fault:?} | {times} |"));
}
