//! Puts ports of an agent's block into its configuration, and finds the paths of its webhooks.

use fleet_types::{PortBlock, limits::PORT_BLOCK_MAX};
use serde_json::Value;

use crate::{
    config_merge::{get, paths_at, set, values_at},
    definition::{ConfigFile, PortKey},
};

/// A listener: its rule, the path of its port's key, and the offset of its port.
type Listener<'a> = (&'a PortKey, Vec<&'a str>, Option<u16>);

impl PortKey {
    /// Returns the paths of the values in `config` that need a port, in the order of their ports.
    pub(crate) fn paths<'a>(&'a self, config: &'a Value) -> Vec<Vec<&'a str>> {
        let decides = if self.when.is_empty() { &self.key } else { &self.when };
        let path = |(found, _): (Vec<&'a str>, _)| {
            let name = |(place, name)| match name {
                "*" => found.get(place).copied().unwrap_or(name),
                name => name,
            };
            self.key.split('.').enumerate().map(name).collect()
        };
        let mut paths: Vec<Vec<&str>> = paths_at(config, decides).into_iter().map(path).collect();
        paths.sort();
        paths.dedup();
        paths
    }
}

/// Returns the path of the key `name` in the object that holds the value at `path`.
fn beside<'a>(path: &[&'a str], name: &'a str) -> Vec<&'a str> {
    [&path[..path.len() - 1], &[name]].concat()
}

impl ConfigFile {
    /// Returns the size of a block that has the ports of all entries.
    pub fn full_block_size(&self) -> u16 {
        let last = self.ports.iter().map(|key| key.last).max().unwrap_or(0);
        (last + 1).next_power_of_two()
    }

    /// Returns whether the definition has ports for blocks that are smaller than the full size.
    pub fn has_small_ports(&self) -> bool {
        self.ports.iter().any(|key| key.small.is_some())
    }

    /// Refuses ports that lie outside of the blocks that agents can have.
    pub(crate) fn check_ports(&self, least: u16) -> Result<(), String> {
        let full = if self.has_small_ports() { PORT_BLOCK_MAX } else { least };
        for key in &self.ports {
            let small = key.small.map(|[first, last]| (first, last, least));
            for (first, last, size) in small.into_iter().chain([(key.first, key.last, full)]) {
                if first > last || last >= size {
                    let key = &key.key;
                    return Err(format!(
                        "{key}: {first} to {last} are no ports of a block of {size}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the offsets of an entry's ports in a block of `size` ports.
    fn offsets(&self, key: &PortKey, size: u16) -> std::ops::Range<u16> {
        let small = key.small.filter(|_| size < self.full_block_size());
        let [first, last] = small.unwrap_or([key.first, key.last]);
        first..(last + 1).min(size)
    }

    /// Returns the offset that the port `full` of a full block has in a block of `size` ports.
    pub fn offset_in(&self, full: u16, size: u16) -> u16 {
        let key = self.ports.iter().find(|key| key.first == full);
        key.map_or(full, |key| self.offsets(key, size).start)
    }

    /// Returns the listeners of a stated configuration: the rule, the path of the port's key, and
    /// the offset of the port. The offset is none if a block of `size` ports lacks a port for it.
    fn listeners<'a>(&'a self, stated: &'a Value, size: u16) -> Vec<Listener<'a>> {
        let mut found: Vec<Listener<'a>> = Vec::new();
        for key in &self.ports {
            let spare = key.spare.map(|spare| self.offset_in(spare, size));
            let spare =
                spare.filter(|spare| *spare < size && found.iter().all(|it| it.2 != Some(*spare)));
            let mut offsets = spare.into_iter().chain(self.offsets(key, size));
            found.extend(key.paths(stated).into_iter().map(|path| (key, path, offsets.next())));
        }
        found
    }

    /// Returns the dotted key of the first listener for which a block of `size` ports has no port.
    pub fn listener_without_port(&self, stated: &Value, size: u16) -> Option<String> {
        let listeners = self.listeners(stated, size);
        listeners.into_iter().find(|it| it.2.is_none()).map(|(_, path, _)| path.join("."))
    }

    /// Gives every listener in `content` a port of the block.
    ///
    /// # Errors
    /// If the block has too few ports.
    pub(crate) fn assign_ports(&self, content: &mut Value, block: PortBlock) -> Result<(), String> {
        let stated = content.clone();
        for (key, path, offset) in self.listeners(&stated, block.size) {
            if let Some(offset) = offset {
                set(content, &path, (u32::from(block.base) + u32::from(offset)).into());
                for (name, value) in &key.beside {
                    set(content, &beside(&path, name), value.clone());
                }
            } else if key.when.is_empty() {
                return Err(format!("{}: its {} ports are too few", key.key, block.size));
            }
        }
        Ok(())
    }

    /// Moves the ports among the keys that the agent wrote into the block.
    ///
    /// They get the last ports of each range, because the stated keys have the first ones.
    pub(crate) fn assign_own_ports(&self, own: &mut Value, block: PortBlock) {
        for key in &self.ports {
            for (port, offset) in
                values_at(own, &key.key).into_iter().zip(self.offsets(key, block.size).rev())
            {
                *port = (u32::from(block.base) + u32::from(offset)).into();
            }
        }
    }

    /// Returns the public path of each listener in a stated configuration, with the offset of the
    /// listener's port and the dotted key that states the path.
    pub fn public_paths(&self, stated: &Value, size: u16) -> Vec<(String, u16, String)> {
        let mut found = Vec::new();
        for (key, path, offset) in self.listeners(stated, size) {
            let Some((public, offset)) = key.public.as_ref().zip(offset) else { continue };
            let place = beside(&path, &public.key);
            let path = get(stated, &place).and_then(Value::as_str).unwrap_or(&public.default);
            found.push((path.to_owned(), offset, place.join(".")));
        }
        found
    }

    /// Refuses a configuration in which two listeners have the same public path.
    pub(crate) fn check_public_paths(&self, stated: &Value) -> Result<(), String> {
        let mut paths = self.public_paths(stated, self.full_block_size());
        paths.sort();
        match paths.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some([(path, _, first), (_, _, second)]) => Err(format!(
                "{first} and {second} are both {path:?}: give each account a path of its own, and end \
                 its webhook's URL with that path"
            )),
            _ => Ok(()),
        }
    }
}
