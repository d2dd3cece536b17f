//! Decides how each file of a message reaches the agent's model.
//!
//! A gateway gets images inside the request. Every other file is stored in HOME, and the message
//! names its path. The message also quotes short texts, because an agent may lack tools for files.

use std::fmt::Write;

use base64::{Engine, engine::general_purpose::STANDARD};
use fleet_definition::{definition::Definition, template::Variables};
use fleet_proto::{error::invalid_field, v1::Attachment};
use fleet_types::limits::{ATTACHMENTS_BYTES_MAX, ATTACHMENTS_MAX};
use serde_json::Value;
use tonic::Status;

/// Longest name of a file, in bytes.
const NAME_BYTES_MAX: usize = 200;
/// Longest message that quotes files, in bytes. nanobot takes 64 KiB, and further paths may follow.
const QUOTING_BYTES_MAX: usize = 56 << 10;

/// Checks the number, the size and the names of files.
pub(super) fn check(files: &[Attachment]) -> Result<(), Status> {
    let bytes: usize = files.iter().map(|file| file.data.len()).sum();
    if files.len() > ATTACHMENTS_MAX || bytes > ATTACHMENTS_BYTES_MAX {
        let value: String = format!("{} files with {bytes} bytes", files.len());
        let why: String = format!(
            "{value} are too many for a message, which takes {ATTACHMENTS_MAX} files and {} MiB: \
             submit a task instead",
            ATTACHMENTS_BYTES_MAX >> 20
        );
        return Err(invalid_field("TOO_LONG", "attachments", &value, why));
    }
    let is_wrong = |name: &&String| name.len() > NAME_BYTES_MAX || name.contains(['/', '\0']);
    files.iter().map(|file| &file.name).find(is_wrong).map_or(Ok(()), |name| {
        let why: String =
            format!("{name:?} is no file name: use at most {NAME_BYTES_MAX} bytes, and no folder");
        Err(invalid_field("INVALID_NAME", "attachments.name", name, why))
    })
}

/// Recognises the formats that models take as they are, and returns their usual file ending.
fn format_of(data: &[u8]) -> Option<&'static str> {
    match data {
        [0x89, b'P', b'N', b'G', ..] => Some("png"),
        [0xff, 0xd8, 0xff, ..] => Some("jpeg"),
        [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => Some("gif"),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => Some("webp"),
        [b'%', b'P', b'D', b'F', b'-', ..] => Some("pdf"),
        _ => None,
    }
}

/// Returns a unique name that needs no quotes. Programs tell a file's format by the name's ending.
fn stored_name(number: usize, stated: &str, format: Option<&str>) -> String {
    let plain: String = stated.replace(|c: char| !c.is_alphanumeric() && !".-".contains(c), "_");
    // Gemini CLI refuses a path with an ellipsis.
    let plain: String = plain.replace("...", "_");
    let plain: &str = plain.trim_end_matches(['.', '-']);
    let name: String = format!("{number}-{}", if plain.is_empty() { "file" } else { plain });
    let usual: String = name.to_lowercase().replace(".jpg", ".jpeg");
    match format {
        Some(ending) if !usual.ends_with(&format!(".{ending}")) => format!("{name}.{ending}"),
        _ => name,
    }
}

/// A message with its files, in the form that a runtime takes.
pub(super) struct Packed {
    pub(super) text: String,
    /// The entries of `{images}`.
    pub(super) images: Vec<Value>,
    /// The files to store, by their paths within the message's folder.
    pub(super) stored: Vec<(String, Vec<u8>)>,
}

/// Adds `files` to a text. `folder` is the path of the message's folder, as the agent sees it.
///
/// # Errors
/// If the runtime's definition names an unknown variable.
pub(super) fn pack(
    definition: &Definition,
    folder: &str,
    text: String,
    files: Vec<Attachment>,
) -> Result<Packed, String> {
    let mut packed: Packed = Packed { text, images: Vec::new(), stored: Vec::new() };
    // The input of a plain command may be a script, in which only a comment does no harm.
    let is_plain: bool = definition.turn.as_ref().is_some_and(|turn| turn.reply.is_none());
    let mention: Option<&str> = definition.attachments.mention.as_deref();
    for (index, Attachment { name, data }) in files.into_iter().enumerate() {
        let format: Option<&str> = format_of(&data);
        let name: String = stored_name(index + 1, &name, format);
        let variables: Variables =
            Variables::default().with("name", &name).with("path", format!("{folder}/in/{name}"));
        let named: String = variables.fill(mention.unwrap_or("{path}"))?;
        if let Some(template) = &definition.attachments.image
            && let Some(format) = format.filter(|it| *it != "pdf")
        {
            let variables: Variables = variables
                .with("media_type", format!("image/{format}"))
                .with("base64", STANDARD.encode(&data));
            packed.images.push(variables.fill_json(template)?);
            if !template.to_string().contains("{path}") {
                let _ = write!(packed.text, "\n\n# Attached image: {name}");
                continue;
            }
        }
        let _ = write!(packed.text, "\n\n# Attached file: {named}");
        let fits: bool = packed.text.len() + data.len() <= QUOTING_BYTES_MAX;
        if fits
            && !is_plain
            && mention.is_none()
            && format.is_none()
            && let Some(content) = str::from_utf8(&data).ok().filter(|it| !it.contains('\0'))
        {
            let _ = write!(packed.text, "\n<content>\n{content}\n</content>");
        }
        packed.stored.push((format!("in/{name}"), data));
    }
    Ok(packed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_plain_and_tell_the_format() {
        for (stated, format, stored) in [
            ("..", None, "1-file"),
            ("", Some("png"), "1-file.png"),
            ("Öl 2.JPG", Some("jpeg"), "1-Öl_2.JPG"),
            ("a\n@b.txt", Some("pdf"), "1-a__b.txt.pdf"),
        ] {
            assert_eq!(stored_name(1, stated, format), stored);
        }
    }
}
