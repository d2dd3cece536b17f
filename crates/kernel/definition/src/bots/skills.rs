//! Gives gateways the texts of skills in the one form that they read, and names what a model lacks.

use fleet_proto::v1::Bot;
use fleet_text::{Text, guess::decode_any, yaml};
use serde_json::Value;

const KEYS: [&str; 3] = ["name", "description", "always"];
/// A model needs several calls for a longer file, and pays for all of it in each later call.
const READ_BYTES_MAX: usize = 48_000;
const SCRIPT_ENDINGS: [&str; 5] = [".py", ".sh", ".js", ".mjs", ".ts"];

fn runs_programs(bot: &Bot) -> bool {
    !bot.has_guests() || bot.has_sandbox() || bot.allow.iter().any(|it| it == "shell")
}

fn is_main(path: &str) -> bool {
    path.split_once('/').is_some_and(|it| it.1 == "SKILL.md")
}

/// Returns the head of a skill, and all from the head's closing line on.
fn split(text: &str) -> Option<(&str, &str)> {
    let rest = text.trim_start().strip_prefix("---")?.split_once('\n')?.1;
    Some(rest.split_at(rest.find("\n---")?))
}

fn has_description(head: &str) -> bool {
    let documents = yaml::documents(&Text { name: String::new(), text: head.into() });
    let mut roots = documents.into_iter().flatten().map(|it| it.root.into_json());
    roots.any(|it| it["description"].as_str().is_some_and(|it| !it.trim().is_empty()))
}

/// Corrects the letter case of a key, and quotes a value that YAML would refuse.
fn mend_line(line: &str) -> String {
    let Some((key, value)) = line.split_once(':') else { return line.into() };
    let key = key.trim_end().to_lowercase();
    let value = value.trim();
    if !KEYS.contains(&key.as_str()) {
        return line.into();
    }
    if (value.contains(": ") || value.ends_with(':')) && !value.starts_with(['"', '\'']) {
        return format!("{key}: {}", Value::from(value));
    }
    format!("{key}: {value}").trim_end().into()
}

fn text_of(content: &[u8]) -> Option<String> {
    decode_any(content).filter(|it| !it.starts_with("%PDF-"))
}

/// Returns a file of a skill as the gateway gets it; none if the file stays as it is.
pub(super) fn for_model(bot: &Bot, path: &str, content: &[u8]) -> Option<String> {
    // The scripts of a skill may depend on the encoding of its data.
    let text = text_of(content).filter(|_| path.ends_with(".md") || !runs_programs(bot))?;
    let Some((head, body)) = split(&text).filter(|_| is_main(path)) else { return Some(text) };
    let lines = Vec::from_iter(head.replace('\u{a0}', " ").lines().map(mend_line));
    Some(format!("---\n{}{body}", lines.join("\n")))
}

/// Says what the model will not get of a skill's file; none if the model gets all.
pub fn flaw(bot: &Bot, path: &str, content: &[u8]) -> Option<String> {
    let is_script =
        content.starts_with(b"#!") || SCRIPT_ENDINGS.iter().any(|it| path.ends_with(it));
    if is_script && !is_main(path) && !runs_programs(bot) {
        return Some(format!(
            "the skill {} has scripts, which the bot cannot run, because its guests have no shell: \
             with nanobot, add sandbox to `allow`",
            path.split('/').next().unwrap_or_default()
        ));
    }
    let why = match for_model(bot, path, content) {
        Some(text) if is_main(path) && !split(&text).is_some_and(|it| has_description(it.0)) => {
            "has no description, so the model does not know when to read it: begin the file with \
             the lines `---`, `description: TEXT` and `---`"
        }
        None if is_main(path) => {
            "is no text, or UTF-16 without a byte order mark: save it as UTF-8"
        }
        _ if runs_programs(bot) => return None,
        None => "is no text, so the model cannot read it: use `knowledge add` for documents",
        Some(text) if text.len() > READ_BYTES_MAX => {
            "is too long to read in a turn: use `knowledge add` for it"
        }
        Some(_) => return None,
    };
    Some(format!("the skill file {path} {why}"))
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::bot::Audience;

    use super::*;

    const PLAIN: &str = "---\ndescription: Our café\n---\nTea\n";

    fn bot() -> Bot {
        Bot { audience: Audience::Everyone.into(), ..Bot::default() }
    }

    #[test]
    fn a_head_arrives_however_it_was_saved() {
        let saved: [Vec<u8>; 6] = [
            PLAIN.into(),
            format!("\u{feff}\n{PLAIN}").replace('\n', "\r\n").into(),
            PLAIN.replace(' ', "\u{a0}").into(),
            PLAIN.replace("desc", "Desc").into(),
            format!("\u{feff}{PLAIN}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            PLAIN.chars().map(|it| u8::try_from(it).unwrap()).collect(),
        ];
        for content in saved {
            assert_eq!(for_model(&bot(), "menu/SKILL.md", &content).unwrap(), PLAIN);
        }
        assert_eq!(flaw(&bot(), "menu/SKILL.md", PLAIN.replace("Our", "Menu:").as_bytes()), None);
    }

    #[test]
    fn a_file_that_the_model_will_not_get_is_named() {
        for text in ["", "Tea", "---\nname: menu\n---\n", "---\ndescription:\n---\n"] {
            assert!(
                flaw(&bot(), "menu/SKILL.md", text.as_bytes()).unwrap().contains("no description")
            );
        }
        let unmarked: Vec<u8> = PLAIN.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(flaw(&bot(), "menu/SKILL.md", &unmarked).unwrap().contains("byte order mark"));
        assert!(flaw(&bot(), "menu/a.pdf", b"%PDF-1.4").unwrap().contains("no text"));
        assert!(flaw(&bot(), "menu/a.csv", &b"a,b\n".repeat(20_000)).unwrap().contains("too long"));
        assert!(flaw(&bot(), "menu/a.py", b"print()").unwrap().contains("menu has scripts"));
        let confined = Bot { allow: vec!["sandbox".into()], ..bot() };
        assert_eq!(flaw(&confined, "menu/a.py", b"print()"), None);
        assert_eq!(flaw(&Bot::default(), "menu/a.py", b"print()"), None);
        assert_eq!(flaw(&Bot::default(), "menu/a.pdf", b"%PDF-1.4"), None);
    }
}
