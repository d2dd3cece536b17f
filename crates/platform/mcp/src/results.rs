//! Shows replies and result files in parts that fit a model's context.
//!
//! Each notice stands above the agent's text, because clients cut long outputs at their end.

use fleet_client::{
    Client,
    task_files::{Download, list_files},
};
use fleet_proto::{
    resource::shortened,
    v1::{Task, TaskFile},
};
use serde_json::{Value, json};
use tonic::Status;

/// Most bytes of a reply or a file in one answer.
const PART_BYTES: usize = 64 << 10;
/// Most files that an answer names.
const LISTED_MAX: usize = 100;

/// A place in a result.
#[derive(Clone, Copy, Default)]
pub(crate) struct Place<'a> {
    /// Name of a result file; empty for the reply.
    pub(crate) file: &'a str,
    /// Number of bytes to skip.
    pub(crate) offset: usize,
}

/// Returns up to [`PART_BYTES`] bytes from `offset` on.
async fn read(download: &mut Download, offset: usize) -> Result<Vec<u8>, Status> {
    download.skip(offset);
    let mut part: Vec<u8> = Vec::new();
    while part.len() < PART_BYTES
        && let Some(block) = download.next().await?
    {
        part.extend(block);
    }
    part.truncate(PART_BYTES);
    Ok(part)
}

/// Returns a part as text, without a character that continues in the next part.
fn as_text(part: &[u8], is_last: bool) -> Option<&str> {
    match str::from_utf8(part) {
        Err(cut) if cut.error_len().is_none() && !is_last => {
            str::from_utf8(&part[..cut.valid_up_to()]).ok()
        }
        text => text.ok(),
    }
}

/// Returns a sentence about the files of a result; empty if there are none.
async fn name_files(client: &Client, task: &Task) -> String {
    let count: u32 = task.result_file_count;
    if count == 0 {
        return String::new();
    }
    let row = |file: &TaskFile| -> Value { json!({"file": file.name, "bytes": file.size_bytes}) };
    match list_files(client, task).await {
        Ok(files) => {
            let listed: Value = files.iter().take(LISTED_MAX).map(row).collect();
            let some: &str = if files.len() > LISTED_MAX { ", among them" } else { "" };
            format!("Files of the result ({count}{some}): {listed}. get_task reads a file. ")
        }
        Err(why) => format!("Files of the result ({count}) cannot be read: {}. ", why.message()),
    }
}

/// Returns the part of a result that begins at `place`, below a sentence that says what is missing.
pub(crate) async fn show(client: &Client, task: &Task, place: Place<'_>) -> Result<String, Status> {
    let Place { file, offset } = place;
    let name: String = shortened(&task.name);
    let mut next: Value = json!({"task": name});
    let (subject, mut download): (String, Download) = if file.is_empty() {
        let files: String = if offset == 0 { name_files(client, task).await } else { "".into() };
        (files + "The reply", Download::result(client, task))
    } else {
        next["file"] = file.into();
        (format!("The file {file:?}"), Download::file(client, &task.name, file))
    };
    let part: Vec<u8> = read(&mut download, offset).await?;
    let size: u64 = download.size();
    if offset as u64 > size {
        return Err(Status::out_of_range(format!("offset {offset} is beyond its {size} bytes")));
    }
    let is_last: bool = (offset + part.len()) as u64 == size;
    Ok(match as_text(&part, is_last) {
        // A reply with a few wrong bytes is still text. A zero byte shows a binary format.
        None if file.is_empty() && is_last && offset == 0 && !part.contains(&0) => format!(
            "{subject}, with U+FFFD for bytes that are no UTF-8 text:\n\n{}",
            String::from_utf8_lossy(&part)
        ),
        None => format!(
            "{subject} has {size} bytes, and is NOT shown, because the part from byte {offset} on \
             is no UTF-8 text. An agent gets the exact bytes if you ask with \"after\": {name:?}. \
             A person gets them with `fleet-cluster task wait {name} --save FOLDER >REPLY`."
        ),
        Some(text) if is_last && offset == 0 => format!("{subject}:\n\n{text}"),
        Some(text) if is_last => format!("{subject}, from byte {offset} to its end:\n\n{text}"),
        Some(text) => {
            let end: usize = offset + text.len();
            next["offset"] = end.into();
            format!(
                "{subject} has {size} bytes, and is NOT whole here. Call get_task with {next} for \
                 the next part. Bytes {offset} to {end}:\n\n{text}"
            )
        }
    })
}
