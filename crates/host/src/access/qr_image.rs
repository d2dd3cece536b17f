//! Reads the modules of a QR code from a PNG image that an agent has drawn.
//!
//! Callers get modules, so that a terminal can show the code and no browser opens an agent's image.

use std::io::Read;

use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::read::ZlibDecoder;
use fleet_proto::v1::QrCode;

/// Longest URL of an image, in bytes.
const URL_BYTES_MAX: usize = 256 * 1024;
/// Longest side of an image, in pixels.
const SIDE_MAX: usize = 1_200;
/// Side of the squares in three corners of a QR code, in modules.
const FINDER_SIDE: usize = 7;
/// The signature of PNG, and the length and type of the first chunk.
const START: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR";

fn number(bytes: &[u8]) -> Option<usize> {
    usize::try_from(u32::from_be_bytes(*bytes.first_chunk()?)).ok()
}

/// Returns the compressed pixels in a sequence of chunks.
fn image_data(mut chunks: &[u8]) -> Option<Vec<u8>> {
    let mut data: Vec<u8> = Vec::new();
    while !chunks.is_empty() {
        let (body, rest): (&[u8], &[u8]) = chunks.get(8..)?.split_at_checked(number(chunks)?)?;
        if &chunks[4..8] == b"IDAT" {
            data.extend_from_slice(body);
        }
        chunks = rest.get(4..)?;
    }
    Some(data)
}

/// Returns the value that a filter of PNG has subtracted from a sample.
fn predicted(filter: u8, left: u8, above: u8, corner: u8) -> Option<u8> {
    let estimate: i16 = i16::from(left) + i16::from(above) - i16::from(corner);
    match filter {
        0 => Some(0),
        1 => Some(left),
        2 => Some(above),
        3 => Some(left.midpoint(above)),
        4 => [left, above, corner].into_iter().min_by_key(|it| estimate.abs_diff((*it).into())),
        _ => None,
    }
}

/// Returns the rows of an image, with true for each pixel whose first sample is dark.
fn dark_pixels(png: &[u8]) -> Option<Vec<Vec<bool>>> {
    let (header, chunks): (&[u8; 17], &[u8]) = png.strip_prefix(START)?.split_first_chunk()?;
    let width: usize = number(header).filter(|it| *it <= SIDE_MAX)?;
    let height: usize = number(&header[4..]).filter(|it| *it <= SIDE_MAX)?;
    // The bytes are the depth, the colour type, the compression, the filters and the interlacing.
    let pixel_bytes: usize = match header[8..13] {
        [8, 0, 0, 0, 0] => 1,
        [8, 4, 0, 0, 0] => 2,
        [8, 2, 0, 0, 0] => 3,
        [8, 6, 0, 0, 0] => 4,
        _ => return None,
    };
    let data: Vec<u8> = image_data(chunks)?;
    let mut lines: ZlibDecoder<&[u8]> = ZlibDecoder::new(&data);
    let mut line: Vec<u8> = vec![0; 1 + width * pixel_bytes];
    // Each row of samples begins with a 0, which is the left neighbour of the first pixel.
    let mut above: Vec<u8> = vec![0; 1 + width];
    let mut rows: Vec<Vec<bool>> = Vec::new();
    for _ in 0..height {
        lines.read_exact(&mut line).ok()?;
        let mut row: Vec<u8> = vec![0];
        for (x, sample) in line[1..].iter().step_by(pixel_bytes).enumerate() {
            row.push(sample.wrapping_add(predicted(line[0], row[x], above[x + 1], above[x])?));
        }
        rows.push(row[1..].iter().map(|sample| *sample < 128).collect());
        above = row;
    }
    Some(rows)
}

/// Returns the upright QR code in a `data:` URL; none if the URL has anything else.
pub(super) fn read(url: &str) -> Option<QrCode> {
    let encoded: &str =
        url.strip_prefix("data:image/png;base64,").filter(|_| url.len() <= URL_BYTES_MAX)?;
    let pixels: Vec<Vec<bool>> = dark_pixels(&BASE64_STANDARD.decode(encoded).ok()?)?;
    // The first dark row is the upper edge of two finder squares.
    let top: usize = pixels.iter().position(|row| row.contains(&true))?;
    let left: usize = pixels[top].iter().position(|is_dark| *is_dark)?;
    let width: usize = pixels[top].iter().rposition(|is_dark| *is_dark)? + 1 - left;
    let scale: usize = pixels[top][left..].iter().take_while(|it| **it).count() / FINDER_SIDE;
    let side: usize = width.checked_div(scale)?;
    if side * scale != width || !(21..=177).contains(&side) || side % 4 != 1 {
        return None;
    }
    let modules = |row: &Vec<bool>| -> String {
        row[left..left + width]
            .iter()
            .step_by(scale)
            .map(|it| if *it { '1' } else { '0' })
            .collect()
    };
    Some(QrCode {
        rows: pixels.get(top..top + width)?.iter().step_by(scale).map(modules).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows of a code, and then its images from OpenClaw's library, with each filter and type.
    const SAMPLES: &str = include_str!("qr_image_samples.txt");

    #[test]
    fn every_filter_and_colour_type_gives_the_same_modules() {
        let (rows, urls) = SAMPLES.split_once("\n\n").unwrap();
        for url in urls.lines() {
            assert_eq!(read(url).unwrap().rows.join("\n"), rows);
        }
    }

    #[test]
    fn a_damaged_image_causes_no_panic() {
        let (start, encoded) = SAMPLES.lines().last().unwrap().split_once(',').unwrap();
        let png = BASE64_STANDARD.decode(encoded).unwrap();
        let read_bytes = |png: &[u8]| read(&format!("{start},{}", BASE64_STANDARD.encode(png)));
        for at in 0..png.len() - 12 {
            assert_eq!(read_bytes(&png[..at]), None);
            for byte in [0, 1, 255] {
                let damaged = [&png[..at], &[byte], &png[at + 1..]].concat();
                let rows = read_bytes(&damaged).unwrap_or_default().rows;
                assert!(rows.iter().all(|row| row.len() == rows.len()));
            }
        }
    }
}
