//! The output of programs: the lines of a turn, and the image of a QR code.

#[path = "../../../crates/kernel/runner/src/board.rs"]
pub mod board;
#[path = "../../../crates/kernel/runner/src/events.rs"]
pub mod events;
#[expect(clippy::module_inception, reason = "the runner has chosen the name")]
#[path = "../../../crates/kernel/runner/src/output.rs"]
pub mod output;
#[path = "../../../crates/kernel/runner/src/progress.rs"]
pub mod progress;
#[path = "../../../crates/kernel/host/src/access/qr_image.rs"]
mod qr_image;
#[path = "../../../crates/kernel/runner/src/spool.rs"]
pub mod spool;

use std::{io::Write, sync::LazyLock, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::{Compression, write::ZlibEncoder};
use fleet_runner::{ReplyDetails, Usage};
use fleet_text::{Text, toml};
use png::{ColorType, Encoder, chunk::IDAT};
use serde_json::Value;

use self::{
    board::Job,
    output::{Output, QUOTE_BYTES_MAX},
    process::Program,
};
use crate::{Check, Input};

pub const CHECKS: &[Check] = &[turn_ignores_pieces, qr_code_is_square];

/// Replaces the module that starts programs.
pub mod process {
    pub struct Program {
        pub turn: fleet_runner::Turn,
    }

    impl Program {
        pub fn folder(&self, _: &super::Job) -> Option<std::path::PathBuf> {
            None
        }
    }
}

static PROGRAMS: LazyLock<[Program; 6]> = LazyLock::new(|| {
    [
        include_str!("../../../crates/kernel/definition/runtimes/claude-code.toml"),
        include_str!("../../../crates/kernel/definition/runtimes/codex.toml"),
        include_str!("../../../crates/kernel/definition/runtimes/command.toml"),
        include_str!("../../../crates/kernel/definition/runtimes/gemini-cli.toml"),
        include_str!("../../../crates/kernel/definition/runtimes/kilo.toml"),
        include_str!("../../../crates/kernel/definition/runtimes/qwen-code.toml"),
    ]
    .map(|definition| {
        let text: Text = Text { name: "runtime".into(), text: definition.into() };
        let mut keys: Value = toml::document(&text).expect("TOML").root.into_json();
        Program { turn: serde_json::from_value(keys["turn"].take()).expect("a turn") }
    })
});

/// Describes everything that the caller of a turn gets.
fn outcome(input: &Input, piece_bytes: usize) -> ([String; 3], Result<String, String>) {
    let program: &Program = &PROGRAMS[input.variant % PROGRAMS.len()];
    let mut job: Job = Job::default();
    job.message.stream = true;
    // A log leaves out the whole piece that has a zero byte.
    job.message.log = input.variant % 12 < 6 && !input.bytes.contains(&0);
    let mut output: Output<'_> = Output::new(program, &job);
    input.bytes.chunks(piece_bytes).for_each(|piece| output.add(piece));
    output.close();
    input.bytes.chunks(piece_bytes).for_each(|piece| output.add_errors(piece));
    assert_eq!(output.check_size(), Ok(()));
    assert!(output.last_words().chars().count() <= QUOTE_BYTES_MAX);
    let usage: Option<Usage> = output.events.usage;
    assert!(usage.and_then(|it| it.cost_usd).is_none_or(f64::is_finite), "{usage:?}");
    // The next turn gets the id as an argument.
    let session: Option<String> = output.events.session.take();
    assert!(session.iter().all(|it| it.len() <= 4_096 && !it.contains('\0')), "{session:?}");
    let reply: Result<String, String> = output.finish(&mut ReplyDetails::default());
    if let (None, Some(text)) = (&program.turn.reply, input.text()) {
        assert_eq!(reply.as_deref(), Ok(text));
    }
    let details: String = format!("{:?}", (usage, session, output.has_lost_session()));
    ([job.news(Duration::ZERO, &mut 0).0, output.last_words().into(), details], reply)
}

fn turn_ignores_pieces(input: &Input) -> Option<()> {
    assert_eq!(outcome(input, usize::MAX), outcome(input, input.piece_bytes()));
    Some(())
}

/// Wraps a width, a height and rows in a PNG, because mutations rarely survive decompression.
///
/// The digit `0` stands for a zero byte.
fn png(input: &Input) -> Option<Vec<u8>> {
    let bytes: Vec<u8> = input.bytes.iter().map(|it| it.wrapping_sub(b'0')).collect();
    let (&[width, height], rows): (&[u8; 2], &[u8]) = bytes.split_first_chunk()?;
    let mut pixels = ZlibEncoder::new(Vec::new(), Compression::none());
    pixels.write_all(rows).ok()?;
    let mut image: Vec<u8> = Vec::new();
    let mut encoder = Encoder::new(&mut image, width.into(), height.into());
    encoder.set_color(ColorType::from_u8(u8::try_from(input.variant % 8).ok()?)?);
    encoder.write_header().ok()?.write_chunk(IDAT, &pixels.finish().ok()?).ok()?;
    Some(image)
}

fn qr_code_is_square(input: &Input) -> Option<()> {
    let png: Vec<u8> = if input.variant == 1 { input.bytes.clone() } else { png(input)? };
    let url: String = format!("data:image/png;base64,{}", BASE64_STANDARD.encode(png));
    let rows: Vec<String> = qr_image::read(&url)?.rows;
    assert!(rows.len() >= 21 && rows.iter().all(|row| row.len() == rows.len()));
    Some(())
}
