//! Reads the modules of a QR code from a PNG image that an agent has drawn.
//!
//! Callers get modules, so that a terminal can show the code and no browser opens an agent's image.

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_proto::v1::QrCode;
use png::{Decoder, OutputInfo, Transformations};

/// Longest URL of an image, in bytes.
const URL_BYTES_MAX: usize = 256 * 1024;
/// Longest side of an image, in pixels.
const SIDE_MAX: u32 = 1_200;
/// Side of the squares in three corners of a QR code, in modules.
const FINDER_SIDE: usize = 7;

/// Returns the rows of an image, with true for each pixel whose first sample is dark.
fn dark_pixels(png: &[u8]) -> Option<Vec<Vec<bool>>> {
    let mut decoder = Decoder::new(png);
    decoder.set_transformations(Transformations::normalize_to_color8());
    // A small colour profile could unpack to many megabytes.
    decoder.set_ignore_iccp_chunk(true);
    decoder.read_header_info().ok().filter(|it| it.width.max(it.height) <= SIDE_MAX)?;
    let mut reader = decoder.read_info().ok()?;
    let mut samples: Vec<u8> = vec![0; reader.output_buffer_size()?];
    let image: OutputInfo = reader.next_frame(&mut samples).ok()?;
    let row = |line: &[u8]| -> Vec<bool> {
        line.iter().step_by(image.color_type.samples()).map(|sample| *sample < 128).collect()
    };
    Some(samples[..image.buffer_size()].chunks(image.line_size).map(row).collect())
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
