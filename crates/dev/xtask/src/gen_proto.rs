//! Generates Rust code from `proto/`, without `protoc`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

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

/// Lets the generated calls use the types of `crates/kernel/proto/src/codec.rs` and the attribute
/// of `crates/kernel/macros`. Both places give their reason.
fn share_code_of_calls(descriptors: &FileDescriptorSet, out: &Path) -> Result<()> {
    const CLIENT: [&str; 2] = [
        "self.inner.unary(req, path, codec).await",
        "let req = req.map(crate::codec::AnyMessage::new);
            crate::codec::decode_response(self.inner.unary(req, path, codec).await?)",
    ];
    const SERVER: [&str; 2] =
        ["grpc.unary(method, req)", "grpc.unary(crate::codec::AnyMethod::new(method), req)"];
    let mut messages: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    for method in services.flat_map(|service| &service.method) {
        for name in [method.input_type(), method.output_type()] {
            let (package, message) = name.rsplit_once('.').context("a message has no package")?;
            messages.entry(package.trim_start_matches('.')).or_default().insert(message);
        }
    }
    for (package, names) in messages {
        let file: PathBuf = out.join(format!("{package}.rs"));
        let code: String = fs::read_to_string(&file)?;
        let code: String = code.replace(CLIENT[0], CLIENT[1]).replace(SERVER[0], SERVER[1]);
        let code: String = code.replace("#[async_trait]", "#[crate::service]");
        let names: String = Vec::from_iter(names).join(",\n    ");
        fs::write(file, format!("{code}crate::codec::messages_of_calls!(\n    {names},\n);\n"))?;
    }
    Ok(())
}

/// Keeps only the positions in the sources that have comments. Each start of a daemon decodes the
/// descriptors, and most of that time would go into the other positions.
fn without_positions(mut descriptors: FileDescriptorSet) -> FileDescriptorSet {
    for source in descriptors.file.iter_mut().flat_map(|file| &mut file.source_code_info) {
        source
            .location
            .retain(|it| it.leading_comments.is_some() || it.trailing_comments.is_some());
    }
    descriptors
}

fn generate(root: &Path, out: &Path) -> Result<()> {
    let include = root.join("proto");
    let mut files = Vec::new();
    sources(&include, &mut files)?;
    let descriptors = protox::compile(&files, [&include])?;
    fs::write(out.join("descriptors.bin"), without_positions(descriptors.clone()).encode_to_vec())?;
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
    build.out_dir(out).compile_fds_with_config(descriptors.clone(), config)?;
    share_code_of_calls(&descriptors, out)?;
    // Other languages read the public messages, so their maps need our encoder. prost-build can
    // add this attribute only before the derive, where the compiler refuses it.
    let public: PathBuf = out.join("fleet.v1.rs");
    let derive: &str = "::prost::Message)]\n";
    let own_maps = format!("{derive}#[prost(prost_path = \"crate::map_values\")]\n");
    fs::write(&public, fs::read_to_string(&public)?.replace(derive, &own_maps))?;
    Ok(())
}

/// Writes the generated code to `crates/kernel/proto/src/gen`.
pub fn write(root: &Path) -> Result<()> {
    let out = root.join("crates/kernel/proto/src/gen");
    fs::create_dir_all(&out)?;
    generate(root, &out)
}

/// Fails if the committed code differs from the code that `proto/` produces.
pub fn check(root: &Path) -> Result<()> {
    let fresh = tempfile::tempdir()?;
    generate(root, fresh.path())?;
    for entry in fs::read_dir(fresh.path())? {
        let entry = entry?;
        let committed = root.join("crates/kernel/proto/src/gen").join(entry.file_name());
        if fs::read(entry.path())? != fs::read(&committed).unwrap_or_default() {
            bail!("{} is not current: run `cargo xtask gen-proto`", committed.display());
        }
    }
    Ok(())
}
