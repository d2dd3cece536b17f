//! Derives the configuration of an imported agent, and mends the paths of the previous machine.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use fleet_proto::v1::GetImportRulesResponse as Rules;
use serde_json::Value;

/// Folder in HOME for folders that lay outside the previous HOME.
const OUTSIDE: &str = "imported";

/// Returns whether a name fits a pattern, which may end with `*`.
fn fits_name(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
}

/// Returns whether a path or a dotted key fits a pattern with the same `separator`.
pub(super) fn fits(pattern: &str, path: &str, separator: char) -> bool {
    let (patterns, names) = (pattern.split(separator), path.split(separator));
    patterns.clone().count() == names.clone().count()
        && patterns.zip(names).all(|(pattern, name)| fits_name(pattern, name))
}

/// Says where the folders of the previous machine are in the new HOME.
pub(super) struct Moves {
    home: String,
    /// The runtime's directory below HOME.
    directory: String,
    /// Absolute paths on the previous machine with their places below HOME. The first fit wins.
    folders: Vec<(String, String)>,
}

impl Moves {
    /// `old` has paths under which the previous machine may have known the runtime's directory.
    pub(super) fn new(home: String, directory: &str, old: Vec<String>) -> Self {
        let folders = old.into_iter().map(|old| (old, directory.to_owned())).collect();
        Self { home, directory: directory.into(), folders }
    }

    /// Chooses the place below HOME for a further folder of the previous machine.
    ///
    /// A folder that `config` names at a key with a usual place goes there, because the `files` of
    /// manifests expect that place.
    pub(super) fn add_folder(
        &mut self,
        old: &str,
        config: &Value,
        rules: &Rules,
    ) -> Result<String> {
        let old = old.trim_end_matches('/');
        let is_plain = old.starts_with(['/', '~']) && old.split('/').all(|part| part != "..");
        ensure!(is_plain, "--folder {old}: write the whole path that the previous gateway used");
        if let Some(place) = self.place(old) {
            return Ok(place);
        }
        let is_named = |key: &str| {
            let named = key.split('.').try_fold(config, |value, name| value.get(name));
            named.and_then(Value::as_str).is_some_and(|it| it.trim_end_matches('/') == old)
        };
        let is_free = |place: &str| self.folders.iter().all(|(_, taken)| taken != place);
        let usual = rules.usual_places.iter().find(|(key, place)| is_named(key) && is_free(place));
        // A folder of the previous HOME keeps its place in HOME, where programs look for it.
        let place = match old.split('/').collect::<Vec<_>>()[..] {
            ["~", ref rest @ ..]
            | ["", "root", ref rest @ ..]
            | ["", "home" | "Users", _, ref rest @ ..]
                if !rest.is_empty() =>
            {
                rest.join("/")
            }
            _ => usual.map_or_else(
                || format!("{OUTSIDE}{}", old.trim_start_matches('~')),
                |(_, place)| place.clone(),
            ),
        };
        self.folders.insert(0, (format!("~/{place}"), place.clone()));
        self.folders.insert(0, (old.into(), place.clone()));
        Ok(place)
    }

    /// Returns the place below HOME for a path of the previous machine; none if it stays behind.
    fn place(&self, old: &str) -> Option<String> {
        let below = |(folder, place): &(String, String)| {
            let rest = old.strip_prefix(folder)?;
            (rest.is_empty() || rest.starts_with('/')).then(|| format!("{place}{rest}"))
        };
        self.folders.iter().find_map(below).or_else(|| {
            // A container or another user had the directory in a HOME that this machine lacks.
            let (above, rest) = old.split_once(&format!("/{}", self.directory))?;
            let is_path = old.starts_with(['/', '~']) && !above.contains(char::is_whitespace);
            (is_path && (rest.is_empty() || rest.starts_with('/')))
                .then(|| format!("{}{rest}", self.directory))
        })
    }

    /// Returns the new absolute path for a path of the previous machine; none if it stays behind.
    pub(super) fn mended(&self, old: &str) -> Option<String> {
        Some(format!("{}/{}", self.home, self.place(old)?))
    }
}

/// Adds the values of `defaults` that `config` lacks.
///
/// The key `*` stands for each present entry, whose name replaces `{name}`. Such a value is a folder,
/// and is added only if the folder `exists`.
fn add_defaults(
    config: &mut Value,
    defaults: &Value,
    entry: Option<&str>,
    exists: &dyn Fn(&str) -> bool,
) {
    let (Value::Object(config), Value::Object(defaults)) = (config, defaults) else { return };
    for (key, default) in defaults {
        if key == "*" {
            config
                .iter_mut()
                .for_each(|(name, stated)| add_defaults(stated, default, Some(name), exists));
        } else if let Some(stated) = config.get_mut(key) {
            add_defaults(stated, default, entry, exists);
        } else if default.is_object() {
            let mut added = Value::Object(serde_json::Map::new());
            add_defaults(&mut added, default, entry, exists);
            if added.as_object().is_some_and(|added| !added.is_empty()) {
                config.insert(key.clone(), added);
            }
        } else if let Some((name, folder)) = entry.zip(default.as_str()) {
            let folder = folder.replace("{name}", name);
            config.extend(exists(&folder).then(|| (key.clone(), folder.into())));
        } else {
            config.insert(key.clone(), default.clone());
        }
    }
}

/// One pass over a configuration.
struct Pass<'a> {
    rules: &'a Rules,
    moves: &'a Moves,
    has: &'a dyn Fn(&Path) -> bool,
    dropped: Vec<String>,
    notes: Vec<String>,
}

impl Pass<'_> {
    fn visit(&mut self, key: &str, value: &mut Value) -> Result<()> {
        match value {
            Value::Object(entries) => {
                let below =
                    |name: &str| if key.is_empty() { name.into() } else { format!("{key}.{name}") };
                for (name, mut value) in std::mem::take(entries) {
                    let key = below(&name);
                    if self.rules.dropped_keys.iter().any(|pattern| fits(pattern, &key, '.')) {
                        self.dropped.push(key);
                        continue;
                    }
                    let was_empty = value.as_object().is_some_and(serde_json::Map::is_empty);
                    self.visit(&key, &mut value)?;
                    if was_empty || !value.as_object().is_some_and(serde_json::Map::is_empty) {
                        entries.insert(name, value);
                    }
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.visit(&format!("{key}.{index}"), item)?;
                }
            }
            Value::String(text) => self.mend(key, text)?,
            _ => {}
        }
        Ok(())
    }

    fn mend(&mut self, key: &str, text: &mut String) -> Result<()> {
        let is_needed = self.rules.directory_keys.iter().any(|pattern| fits(pattern, key, '.'));
        // Other texts with a slash at the start are paths of URLs, or pointers into JSON.
        let roots = [
            "~/", "/home/", "/root/", "/Users/", "/opt/", "/srv/", "/mnt/", "/var/", "/data/",
            "/app/",
        ];
        match self.moves.place(text) {
            Some(place) => {
                if is_needed && !(self.has)(Path::new(&place)) {
                    self.notes.push(format!(
                        "{key}: the source has no files for {text}; if they are in another volume, add --folder {text}=FOLDER"
                    ));
                }
                let folder = place.trim_end_matches('/');
                if let Some(usual) = self.rules.usual_places.get(key).filter(|it| *it != folder) {
                    self.notes.push(format!(
                        "{key} is ~/{folder}: begin the paths of `files` in a manifest with {folder}/ instead of {usual}/"
                    ));
                }
                *text = format!("{}/{place}", self.moves.home);
            }
            None if is_needed => bail!(
                "{key} is {text}, which lies outside the source, so that the agent would lose those \
                 files: add --folder {text}=FOLDER with their place on this machine"
            ),
            None if roots.iter().any(|root| text.starts_with(root)) => self.notes.push(format!(
                "{key} is {text:.200}, which is not imported: every node needs that path, or add --folder"
            )),
            None => {}
        }
        Ok(())
    }
}

/// Turns the configuration of the previous machine into that of an agent, and returns notes for the
/// user. `has` says whether the import has files at a place below HOME.
pub(super) fn derive(
    config: &mut Value,
    rules: &Rules,
    moves: &Moves,
    has: impl Fn(&Path) -> bool,
) -> Result<Vec<String>> {
    let defaults = serde_json::from_str(&rules.defaults_json.replace("{home}", "~"))?;
    let exists = |folder: &str| moves.place(folder).is_some_and(|place| has(Path::new(&place)));
    add_defaults(config, &defaults, None, &exists);
    let mut pass = Pass { rules, moves, has: &has, dropped: Vec::new(), notes: Vec::new() };
    pass.visit("", config)?;
    if !pass.dropped.is_empty() {
        let keys = pass.dropped.join(", ");
        pass.notes.push(format!("left out, because they concern the previous machine: {keys}"));
    }
    Ok(pass.notes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn derived(mut config: Value, folders: &[&str]) -> Result<(Value, Vec<String>)> {
        let rules = Rules {
            dropped_keys: vec!["gateway.port".into()],
            defaults_json: r#"{"work": "{home}/.claw/work"}"#.into(),
            directory_keys: vec!["work".into()],
            usual_places: [("notes".into(), "workspace".into())].into(),
            ..Rules::default()
        };
        let mut moves = Moves::new("/new".into(), ".claw", vec!["/srv/state".into()]);
        for folder in folders {
            moves.add_folder(folder, &config, &rules)?;
        }
        let notes = derive(&mut config, &rules, &moves, |_| true)?;
        Ok((config, notes))
    }

    #[test]
    fn old_paths_are_mended_and_other_texts_stay() {
        let stay = ["/hooks/in", "see /home/a/.claw/x", "/home/a/.claws", "/srv/states"];
        let paths = ["/home/node/.claw/a", "~/.claw", "/srv/state/b"];
        let old = json!({"gateway": {"port": 1}, "empty": {}, "paths": paths, "stay": stay});
        let (new, notes) = derived(old, &[]).unwrap();
        let paths = ["/new/.claw/a", "/new/.claw", "/new/.claw/b"];
        assert_eq!(
            new,
            json!({"empty": {}, "paths": paths, "stay": stay, "work": "/new/.claw/work"})
        );
        assert!(
            notes[0].starts_with("stay.2 is") && notes[2].ends_with("gateway.port"),
            "{notes:?}"
        );
    }

    #[test]
    fn a_workspace_outside_the_previous_home_gets_its_usual_place() {
        let old = json!({"notes": "/data/notes/", "logo": "/data/notes/a.png"});
        let (new, notes) = derived(old.clone(), &["/data/notes"]).unwrap();
        assert_eq!([&new["notes"], &new["logo"]], ["/new/workspace/", "/new/workspace/a.png"]);
        assert!(notes.is_empty(), "{notes:?}");
        let (_, notes) = derived(old, &["/data"]).unwrap();
        assert!(notes[0].contains("with imported/data/notes/ instead of workspace/"), "{notes:?}");
    }

    #[test]
    fn a_needed_folder_outside_the_source_must_be_named() {
        let old = json!({"work": "/home/a/notes"});
        let why = derived(old.clone(), &[]).unwrap_err().to_string();
        assert!(why.contains("--folder /home/a/notes=FOLDER"), "{why}");
        assert_eq!(derived(old, &["/home/a/notes/"]).unwrap().0["work"], "/new/notes");
    }
}
