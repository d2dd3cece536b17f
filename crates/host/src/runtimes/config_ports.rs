//! Puts ports of an agent's block into its configuration, and finds the paths of its webhooks.

use fleet_types::PortBlock;
use serde_json::Value;

use crate::runtimes::{
    config_merge::{get, paths_at, set, values_at},
    definition::{ConfigFile, PortKey},
};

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

    /// Returns the offsets of the ports. An older agent may have a smaller block than the runtime
    /// asks for today.
    fn offsets(&self, block: PortBlock) -> std::ops::Range<u16> {
        self.first..(self.last + 1).min(block.size)
    }
}

/// Returns the path of the key `name` in the object that holds the value at `path`.
fn beside<'a>(path: &[&'a str], name: &'a str) -> Vec<&'a str> {
    [&path[..path.len() - 1], &[name]].concat()
}

impl ConfigFile {
    /// Returns the listeners of a stated configuration: the rule, the path of the port's key, and
    /// the offset of the port.
    fn listeners<'a>(&'a self, stated: &'a Value) -> Vec<(&'a PortKey, Vec<&'a str>, u16)> {
        let mut found: Vec<(&PortKey, Vec<&str>, u16)> = Vec::new();
        for key in &self.ports {
            let spare = key.spare.filter(|spare| found.iter().all(|it| it.2 != *spare));
            let offsets = spare.into_iter().chain(key.first..=key.last);
            let paths = key.paths(stated).into_iter().zip(offsets);
            found.extend(paths.map(|(path, offset)| (key, path, offset)));
        }
        found
    }

    /// Gives every listener in `content` a port of the block.
    ///
    /// # Errors
    /// If the block has too few ports.
    pub(crate) fn assign_ports(&self, content: &mut Value, block: PortBlock) -> Result<(), String> {
        let stated = content.clone();
        for (key, path, offset) in self.listeners(&stated) {
            if offset < block.size {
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
            for (port, offset) in values_at(own, &key.key).into_iter().zip(key.offsets(block).rev())
            {
                *port = (u32::from(block.base) + u32::from(offset)).into();
            }
        }
    }

    /// Returns the public path of each listener in a stated configuration, with the offset of the
    /// listener's port and the dotted key that states the path.
    pub(crate) fn public_paths(&self, stated: &Value) -> Vec<(String, u16, String)> {
        let mut found = Vec::new();
        for (key, path, offset) in self.listeners(stated) {
            let Some(public) = &key.public else { continue };
            let place = beside(&path, &public.key);
            let path = get(stated, &place).and_then(Value::as_str).unwrap_or(&public.default);
            found.push((path.to_owned(), offset, place.join(".")));
        }
        found
    }

    /// Refuses a configuration in which two listeners have the same public path.
    pub(crate) fn check_public_paths(&self, stated: &Value) -> Result<(), String> {
        let mut paths = self.public_paths(stated);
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
