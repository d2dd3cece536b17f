//! Compresses the files of a fleet that has more of them than fit into a call or a log entry.
//!
//! Calls and stored bundles use the same form: gzip of a `FileSet` that has only `files`.

use std::io::{Read as _, Write as _};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use fleet_types::limits::{
    FILE_PATH_BYTES_MAX, FLEET_FILES_BYTES_MAX, FLEET_FILES_MAX, FLEET_FILES_UNPACKED_BYTES_MAX,
};
use prost::Message as _;

use crate::v1::{File, FileSet};

/// Most bytes of an unpacked set: the contents, and the path and the framing of each file.
const ENCODED_BYTES_MAX: usize =
    FLEET_FILES_UNPACKED_BYTES_MAX + FLEET_FILES_MAX * (FILE_PATH_BYTES_MAX + 32);
/// Bytes after which the compression checks whether its result is too large already.
const PIECE_BYTES: usize = 64 << 10;

/// A `FileSet` whose files take no memory.
#[derive(prost::Message)]
struct Count {
    #[prost(message, repeated, tag = "2")]
    files: Vec<()>,
}

/// Returns whether a fleet whose files have `bytes` of content must store them compressed.
pub fn is_needed(bytes: usize) -> bool {
    bytes > FLEET_FILES_BYTES_MAX
}

/// Checks the compressed size of all files of a fleet and its agents.
///
/// # Errors
/// Returns the exceeded limit in words.
pub fn check_total(bytes: usize) -> Result<(), String> {
    if bytes <= FLEET_FILES_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "the files of the fleet and its agents have {bytes} bytes or more even when compressed, \
         and at most {FLEET_FILES_BYTES_MAX} are possible: state common files once below the \
         fleet, or bring large ones with `agent exec`"
    ))
}

/// Compresses files.
///
/// # Errors
/// Returns the exceeded limit in words, as soon as the result is too large for a fleet.
pub fn compress(files: Vec<File>) -> Result<Vec<u8>, String> {
    let encoded: Vec<u8> = FileSet { files, ..FileSet::default() }.encode_to_vec();
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for piece in encoded.chunks(PIECE_BYTES) {
        encoder.write_all(piece).map_err(|error| error.to_string())?;
        check_total(encoder.get_ref().len())?;
    }
    let compressed: Vec<u8> = encoder.finish().map_err(|error| error.to_string())?;
    check_total(compressed.len()).map(|()| compressed)
}

/// Returns the files in compressed bytes, and subtracts their unpacked size from `bytes_left`.
/// The caller checks their paths.
///
/// # Errors
/// When the bytes are damaged, or unpack to more than a fleet may have or than `bytes_left`.
pub fn unpack(compressed: &[u8], bytes_left: &mut usize) -> Result<Vec<File>, String> {
    let most: usize = ENCODED_BYTES_MAX.min(*bytes_left);
    let mut encoded: Vec<u8> = Vec::new();
    let read = GzDecoder::new(compressed).take(most as u64 + 1).read_to_end(&mut encoded);
    *bytes_left = bytes_left.saturating_sub(encoded.len());
    if encoded.len() > most {
        return Err(format!(
            "`compressed` unpacks to more than {most} bytes: send fewer files in one call"
        ));
    }
    // An empty file takes 2 bytes here and 56 in memory, so the files are counted first.
    let why = "`compressed` is damaged: send gzip of a FileSet that has only `files`";
    let count: usize = Count::decode(&*encoded).map_err(|_| why)?.files.len();
    super::files::check_total(count, 0)?;
    let set: Option<FileSet> = read.ok().and_then(|_| FileSet::decode(&*encoded).ok());
    set.map(|set| set.files).ok_or_else(|| why.to_owned())
}

/// Like [`unpack`], for a set that shares no limit with others.
///
/// # Errors
/// As for [`unpack`].
pub fn unpack_alone(compressed: &[u8]) -> Result<Vec<File>, String> {
    let mut bytes_left: usize = ENCODED_BYTES_MAX;
    unpack(compressed, &mut bytes_left)
}

/// Returns a set as a request states it: with `compressed` if the set has that, or else `files`.
pub fn for_request(set: &FileSet) -> FileSet {
    let files: Vec<File> = if set.compressed.is_empty() { set.files.clone() } else { Vec::new() };
    FileSet { digest: set.digest.clone(), files, compressed: set.compressed.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zeros(bytes: usize) -> Vec<File> {
        vec![File { path: "a".into(), content: vec![0; bytes], once: true, executable: true }]
    }

    #[test]
    fn unpacking_stops_at_the_limit_of_a_set_and_of_a_call() {
        let small: Vec<u8> = compress(zeros(1_000)).unwrap();
        let mut bytes_left: usize = 1_500;
        assert_eq!(unpack(&small, &mut bytes_left), Ok(zeros(1_000)));
        assert!(unpack(&small, &mut bytes_left).unwrap_err().contains("unpacks to more"));
        let large: Vec<u8> = compress(zeros(ENCODED_BYTES_MAX)).unwrap();
        assert!(unpack_alone(&large).unwrap_err().contains("unpacks to more"));
    }

    #[test]
    fn files_are_counted_before_they_are_decoded() {
        let many: Vec<u8> = compress(vec![File::default(); FLEET_FILES_MAX + 1]).unwrap();
        assert!(unpack_alone(&many).unwrap_err().contains("4097 files"));
    }

    #[test]
    fn damaged_bytes_are_refused() {
        let whole: Vec<u8> = compress(zeros(1_000)).unwrap();
        for length in 0..whole.len() {
            assert!(unpack_alone(&whole[..length]).unwrap_err().contains("damaged"), "{length}");
        }
    }
}
