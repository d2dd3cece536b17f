//! Packed files: the ZIP archive of a skill, and the compressed files of a fleet.
//!
//! The first line of an input is the damage. Each further line has the form `KIND PATH TEXT`.

#[path = "../../../crates/programs/cli/src/commands/skill/archive.rs"]
mod archive;
#[path = "../../../crates/programs/cli/src/commands/skill/folder.rs"]
mod folder;

use std::io::{Cursor, Write};

use flate2::{Compression, write::GzEncoder};
use fleet_proto::{
    convert::compressed_files::{compress, unpack, unpack_alone},
    v1::{File, FileSet},
};
use prost::Message;
use zip::{CompressionMethod, ZipWriter, write::SimpleFileOptions};

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[skill_stays_in_its_folder, compressed_files_keep_their_limit];

/// The kind, the path and the text of an entry. The kind `l` is a link, and `x` is executable.
type Entry<'a> = (&'a str, &'a str, &'a str);

fn entry(line: &str) -> Option<Entry<'_>> {
    let (kind, rest): (&str, &str) = line.split_once(' ')?;
    let (path, text): (&str, &str) = rest.split_once(' ').unwrap_or((rest, ""));
    Some((kind, path, text))
}

fn damage_and_entries(input: &Input) -> Option<(&[u8], Vec<Entry<'_>>)> {
    let (damage, lines): (&[u8], &[u8]) =
        input.bytes.split_at(memchr::memchr(b'\n', &input.bytes)?);
    Some((damage, str::from_utf8(lines).ok()?.lines().filter_map(entry).take(20).collect()))
}

/// Each pair in `damage` is a step back from the end, and the new byte at that place.
fn damaged(mut bytes: Vec<u8>, damage: &[u8]) -> Vec<u8> {
    let mut back: usize = 0;
    for [step, new] in damage.as_chunks::<2>().0 {
        back += usize::from(*step);
        if let Some(byte) = bytes.iter_mut().nth_back(back) {
            *byte = *new;
        }
    }
    bytes
}

fn skill_stays_in_its_folder(input: &Input) -> Option<()> {
    let (damage, entries): (&[u8], Vec<Entry<'_>>) = damage_and_entries(input)?;
    let mut writer = ZipWriter::new(Cursor::new(Vec::<u8>::new()));
    let plain = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    for &(kind, path, text) in &entries {
        if kind == "l" {
            writer.add_symlink(path, text, plain).ok()?;
        } else {
            let mode: u32 = if kind == "x" { 0o755 } else { 0o644 };
            writer.start_file(path, plain.unix_permissions(mode)).ok()?;
            writer.write_all(text.as_bytes()).ok()?;
        }
    }
    let bytes: Vec<u8> = damaged(writer.finish().ok()?.into_inner(), damage);
    let below: Option<&str> = [None, Some(""), Some("s")][input.variant % 3];
    let files: Vec<File> = archive::unpack(&bytes, below).ok()?.into_files();
    assert!(files.is_sorted_by(|one, next| one.path < next.path), "a path is there twice");
    for file in &files {
        let is_plain = |name: &str| !["", ".", "..", ".git"].contains(&name);
        assert!(file.path.split('/').all(is_plain), "{:?}", file.path);
        assert!(!file.path.contains(['\\', '\0', '\n']), "{:?}", file.path);
        let is_source = |&(kind, path, text): &Entry<'_>| {
            kind != "l"
                && (kind == "x") == file.executable
                && path.ends_with(file.path.as_str())
                && file.content == text.as_bytes()
        };
        assert!(!damage.is_empty() || entries.iter().any(is_source), "{file:?}");
    }
    Some(())
}

fn compressed_files_keep_their_limit(input: &Input) -> Option<()> {
    let (damage, entries): (&[u8], Vec<Entry<'_>>) = damage_and_entries(input)?;
    let file = |(kind, path, text): Entry<'_>| File {
        path: path.into(),
        content: text.as_bytes().to_vec(),
        once: kind == "l",
        executable: kind == "x",
    };
    let files: Vec<File> = entries.into_iter().map(file).collect();
    let compressed: Vec<u8> = compress(files.clone()).expect("few bytes");
    assert_eq!(unpack_alone(&compressed).as_ref(), Ok(&files));
    let encoded: Vec<u8> = damaged(FileSet { files, ..FileSet::default() }.encode_to_vec(), damage);
    let mut encoder: GzEncoder<Vec<u8>> = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&encoded).expect("room");
    let limit: usize = 64 * input.variant;
    let mut left: usize = limit;
    let is_taken: bool = unpack(&encoder.finish().expect("room"), &mut left).is_ok();
    assert_eq!(left, limit.saturating_sub(encoded.len()));
    assert!(!is_taken || encoded.len() <= limit);
    Some(())
}
