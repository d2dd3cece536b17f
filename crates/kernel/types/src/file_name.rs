//! Names of the files of tasks and messages.

/// Longest name with its folders, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// Checks that a name is a printable path that stays below its folder.
///
/// # Errors
/// Returns the fault, in words that follow the name.
pub fn check_file_name(name: &str) -> Result<(), &'static str> {
    if name.len() > NAME_BYTES_MAX {
        return Err("is longer than 255 bytes");
    }
    if name.chars().any(|it| it.is_control() || it == '\\') {
        return Err("has a control character or a backslash");
    }
    if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err("must be a relative path without \".\", \"..\" and empty parts");
    }
    Ok(())
}
