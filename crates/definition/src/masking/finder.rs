//! Finds many texts in one pass, by the automaton of Aho and Corasick.

use std::collections::HashMap;

const ROOT: usize = 0;

/// A state stands for the beginning of a needle.
#[derive(Clone, Copy, Default)]
struct State {
    /// State of the longest proper end of this beginning.
    fallback: usize,
    /// Length of the longest needle that ends here; 0 if none does.
    found: usize,
}

/// The automaton for a set of needles.
pub(super) struct Finder {
    states: Vec<State>,
    edges: HashMap<(usize, u8), usize>,
}

impl Finder {
    /// Builds the automaton, in time linear in the bytes of the needles. No needle may be empty.
    pub(super) fn new(needles: &[String]) -> Self {
        let mut finder = Self { states: vec![State::default()], edges: HashMap::new() };
        let mut open: Vec<(&[u8], usize)> =
            needles.iter().map(|it| (it.as_bytes(), ROOT)).collect();
        // All needles grow in step, because a fallback needs all shorter states.
        let mut depth: usize = 0;
        while !open.is_empty() {
            open.retain_mut(|(needle, state)| {
                *state = finder.child(*state, needle[depth]);
                if needle.len() == depth + 1 {
                    finder.states[*state].found = needle.len();
                }
                needle.len() > depth + 1
            });
            depth += 1;
        }
        finder
    }

    fn child(&mut self, parent: usize, byte: u8) -> usize {
        if let Some(child) = self.edges.get(&(parent, byte)) {
            return *child;
        }
        let fallback: usize =
            if parent == ROOT { ROOT } else { self.step(self.states[parent].fallback, byte) };
        let child: usize = self.states.len();
        self.states.push(State { fallback, found: self.states[fallback].found });
        self.edges.insert((parent, byte), child);
        child
    }

    fn step(&self, mut state: usize, byte: u8) -> usize {
        loop {
            match self.edges.get(&(state, byte)) {
                Some(next) => return *next,
                None if state == ROOT => return ROOT,
                None => state = self.states[state].fallback,
            }
        }
    }

    /// Returns for each byte of `text` the length of the longest needle that ends there, or 0.
    pub(super) fn lengths<'a>(&'a self, text: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
        text.iter().scan(ROOT, |state, byte| {
            *state = self.step(*state, *byte);
            Some(self.states[*state].found)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_automaton_finds_what_a_plain_search_finds() {
        // The binary digits of numbers overlap and contain each other in many ways.
        let digits = |number: usize| -> String { format!("{number:b}")[1..].into() };
        let text: String = (2..64).map(digits).collect();
        for first in 2..200 {
            let needles: [String; 3] = [first, first * 7 % 29 + 2, first * 5 % 13 + 2].map(digits);
            let longest = |end: usize| -> usize {
                let found = needles.iter().filter(|it| text[..=end].ends_with(it.as_str()));
                found.map(String::len).max().unwrap_or(0)
            };
            let expected = (0..text.len()).map(longest);
            assert!(Finder::new(&needles).lengths(text.as_bytes()).eq(expected), "{needles:?}");
        }
    }
}
