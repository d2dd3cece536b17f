//! Generates Rust code from `proto/`, without `protoc`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use prost::Message;

fn sources(dir: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            sources(&path, found)?;
        } else if path.extension().is_some_and(|e| e == "proto") {
            found.push(path);
        }
    }
    found.sort();
    Ok(())
}

fn generate(root: &Path, out: &Path) -> Result<()> {
    let include = root.join("proto");
    let mut files = Vec::new();
    sources(&include, &mut files)?;
    let descriptors = protox::compile(&files, [&include])?;
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    // Use `Bytes` for data that passes through unchanged, so that it is shared instead of copied:
    // the commands of a log entry, and the bytes of connections to agents.
    let shared = [
        ".fleet.internal.storage.v1.LogEntry.batch",
        ".fleet.v1.OpenConnectionRequest.data",
        ".fleet.v1.OpenConnectionResponse.data",
        ".fleet.v1.ExecRequest.input",
        ".fleet.v1.ExecResponse.output",
        ".fleet.v1.ExecResponse.error_output",
    ];
    // Box the large parts of frequent messages, because each layer of a call copies its message.
    let large: [&str; 4] = [
        ".fleet.internal.storage.v1.AgentRecord.asked",
        ".fleet.internal.storage.v1.AgentRecord.before",
        ".fleet.v1.CreateAgentRequest.agent",
        ".fleet.v1.CreateAgentResponse.agent",
    ];
    let build = tonic_prost_build::configure().btree_map(".").codec_path("crate::codec::Codec");
    let build = large.into_iter().fold(build, |build, field| build.boxed(field));
    let build = shared.into_iter().fold(build, |build, field| build.bytes(field));
    let mut config = tonic_prost_build::Config::new();
    // The server uses type names to recognise repeated calls.
    config.enable_type_names();
    build.out_dir(out).compile_fds_with_config(descriptors, config)?;
    // Other languages read the public messages, so their maps need our encoder. prost-build can
    // add this attribute only before the derive, where the compiler refuses it.
    let public: PathBuf = out.join("fleet.v1.rs");
    let derive: &str = "::prost::Message)]\n";
    let own_maps = format!("{derive}#[prost(prost_path = \"crate::map_values\")]\n");
    fs::write(&public, fs::read_to_string(&public)?.replace(derive, &own_maps))?;
    Ok(())
}

/// Writes the generated code to `crates/proto/src/gen`.
pub fn write(root: &Path) -> Result<()> {
    let out = root.join("crates/proto/src/gen");
    fs::create_dir_all(&out)?;
    generate(root, &out)
}

/// Fails if the committed code differs from the code that `proto/` produces.
pub fn check(root: &Path) -> Result<()> {
    let fresh = tempfile::tempdir()?;
    generate(root, fresh.path())?;
    for entry in fs::read_dir(fresh.path())? {
        let entry = entry?;
        let committed = root.join("crates/proto/src/gen").join(entry.file_name());
        if fs::read(entry.path())? != fs::read(&committed).unwrap_or_default() {
            bail!("{} is not current: run `cargo xtask gen-proto`", committed.display());
        }
    }
    Ok(())
}
