//! The command `knowledge`.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use fleet_client::Client;
use fleet_proto::{
    error::reason,
    v1::{self, bot_service_client::BotServiceClient as Service},
};
use fleet_types::limits::{KNOWLEDGE_FILE_BYTES_MAX, KNOWLEDGE_PART_BYTES_MAX};
use tonic::Status;

use crate::{
    args::{Format, Global},
    client::{call, client, request_id},
    commands::{conversation::quoted, idle::WAKE_WAIT},
    lookup::parse_agent,
    output::{age, columns, print},
};

/// Commands for the files that a bot searches.
#[derive(Subcommand)]
pub enum Knowledge {
    /// Add files, each in place of an earlier file with its name, and show their first passages
    ///
    /// Example: `fleet-cluster knowledge add cafe/host prices.xlsx menu.pdf`
    Add {
        /// The bot, as FLEET/AGENT
        agent: String,
        /// PDF, DOCX, XLSX, CSV, Markdown or text, each of at most 20 MiB
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// List the files of a bot
    #[command(alias = "ls")]
    List {
        /// The bot, as FLEET/AGENT
        agent: String,
    },
    /// Show what the bot's model gets for a search
    Search {
        /// The bot, as FLEET/AGENT
        agent: String,
        /// Words to look for
        #[arg(required = true)]
        words: Vec<String>,
    },
    /// Get the vectors that the files lack, for a bot with `embeddings`
    ///
    /// `knowledge add` does this itself. Run it after an interruption, or for another model.
    Embed {
        /// The bot, as FLEET/AGENT
        agent: String,
    },
    /// Remove a file
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// The bot, as FLEET/AGENT
        agent: String,
        /// Name of the file, from `knowledge list`
        file: String,
    },
}

fn passage(it: &v1::KnowledgePassage) -> String {
    format!("{} {}{}", it.file, it.place, quoted(&it.text))
}

fn show(format: Format, all: &v1::ListKnowledgeResponse) -> Result<()> {
    let row = |it: &v1::KnowledgeFile| {
        let again = if it.outdated {
            "not searched, because an earlier release may have misread it: add it again"
        } else {
            ""
        };
        vec![
            it.file.clone(),
            it.size_bytes.to_string(),
            it.passage_count.to_string(),
            age(it.update_time.as_ref()),
            format!("{again}; {}", it.warning).trim_matches([';', ' ']).into(),
        ]
    };
    let header = ["FILE", "BYTES", "PASSAGES", "AGE", "WARNING"];
    print(format, "ListKnowledgeResponse", all, |_| {
        let mut text = columns(&header, all.files.iter().map(row));
        let first = all.files.iter().flat_map(|it| &it.first_passages);
        let first = Vec::from_iter(first.map(passage)).join("\n");
        if !first.is_empty() {
            text = format!(
                "{}\n\nThe first passages, as the model gets them:\n{first}",
                text.trim_end()
            );
        }
        text
    })
}

async fn embed(client: &Client, name: &str) -> Result<v1::EmbedKnowledgeResponse> {
    let request = v1::EmbedKnowledgeRequest { name: name.into() };
    eprintln!("asking the model for vectors");
    let mut before = u32::MAX;
    loop {
        let done = call!(client, Service::embed_knowledge, request).await?;
        let v1::EmbedKnowledgeResponse { passage_count: all, unembedded_count: rest } = done;
        eprintln!("{} of {all} passages have a vector", all.saturating_sub(rest));
        if rest == 0 {
            return Ok(done);
        }
        // A model that gives other vectors each time would cost money without end.
        ensure!(rest < before, "the files or the model keep changing: try again");
        before = rest;
    }
}

async fn send(
    client: &Client,
    name: &str,
    file: &str,
    bytes: &[u8],
) -> Result<v1::PutKnowledgeResponse, Status> {
    let mut request = v1::PutKnowledgeRequest {
        name: name.into(),
        file: file.into(),
        size_bytes: bytes.len() as u64,
        request_id: request_id(),
        ..Default::default()
    };
    let mut parts = bytes.chunks(KNOWLEDGE_PART_BYTES_MAX);
    loop {
        request.data = parts.next().unwrap_or_default().into();
        let stored = call!(client, Service::put_knowledge, request).await?;
        request.offset += request.data.len() as u64;
        if request.offset == request.size_bytes {
            return Ok(stored);
        }
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into()
}

async fn add(client: &Client, name: &str, paths: &[PathBuf]) -> Result<v1::ListKnowledgeResponse> {
    for (index, path) in paths.iter().enumerate() {
        ensure!(path.is_file(), "{} is no file: name each file to add", path.display());
        let file = name_of(path);
        ensure!(
            paths[..index].iter().all(|it| name_of(it) != file),
            "two files have the name {file}: rename one"
        );
    }
    let mut all = v1::ListKnowledgeResponse::default();
    for (path, number) in paths.iter().zip(1..) {
        let file = name_of(path);
        eprintln!("adding {file} ({number} of {})", paths.len());
        let mut bytes = Vec::new();
        // With one byte too many, the server names the limit.
        File::open(path)
            .and_then(|it| it.take(KNOWLEDGE_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .with_context(|| format!("reading {}", path.display()))?;
        let stored = match send(client, name, &file, &bytes).await {
            Err(error) if reason(&error).is_some_and(|it| it == "UPLOAD_LOST") => {
                send(client, name, &file, &bytes).await?
            }
            sent => sent?,
        };
        all.files.extend(stored.file);
        all.unembedded_count = stored.unembedded_count;
    }
    Ok(all)
}

/// Carries out `knowledge`.
pub async fn run(global: &Global, command: Knowledge) -> Result<ExitCode> {
    let client = &client(global)?.with_attempt(WAKE_WAIT);
    let format = global.output;
    match command {
        Knowledge::Add { agent, files } => {
            let name = parse_agent(&agent)?.1;
            let mut all = add(client, &name, &files).await?;
            let mut embedded = Ok(());
            if all.unembedded_count > 0 {
                embedded = embed(client, &name).await.map(|_| all.unembedded_count = 0);
            }
            show(format, &all)?;
            embedded.inspect_err(|_| {
                eprintln!("the files are found by words; `knowledge embed {agent}` continues");
            })
        }
        Knowledge::Embed { agent } => {
            let done = embed(client, &parse_agent(&agent)?.1).await?;
            print(format, "EmbedKnowledgeResponse", &done, |_| "each passage has a vector".into())
        }
        Knowledge::List { agent } => {
            let request = v1::ListKnowledgeRequest { name: parse_agent(&agent)?.1 };
            let all = call!(client, Service::list_knowledge, request).await?;
            if all.unembedded_count > 0 {
                let count = all.unembedded_count;
                eprintln!("{count} passages lack a vector: run `knowledge embed {agent}`");
            }
            show(format, &all)
        }
        Knowledge::Search { agent, words } => {
            let request =
                v1::SearchKnowledgeRequest { name: parse_agent(&agent)?.1, query: words.join(" ") };
            let found = call!(client, Service::search_knowledge, request).await?;
            if found.passages.is_empty() {
                eprintln!("no file has any of these words");
            }
            if !found.warning.is_empty() {
                eprintln!("warning: the bot searches by words: {}", found.warning);
            }
            print(format, "SearchKnowledgeResponse", &found, |_| {
                let all = found.passages.iter().chain(&found.other_passages).map(passage);
                Vec::from_iter(all.chain([found.note.clone()])).join("\n")
            })
        }
        Knowledge::Remove { agent, file } => {
            let name = parse_agent(&agent)?.1;
            // `existed` cannot tell a misspelt name from a repeated call.
            let request = v1::ListKnowledgeRequest { name: name.clone() };
            let files = call!(client, Service::list_knowledge, request).await?.files;
            ensure!(
                files.iter().any(|it| it.file == file),
                "{agent} has no file {file}: `knowledge list` shows the names"
            );
            let said = format!("{file} is removed");
            let request = v1::DeleteKnowledgeRequest { name, file };
            let done = call!(client, Service::delete_knowledge, request).await?;
            print(format, "DeleteKnowledgeResponse", &done, |_| said)
        }
    }?;
    Ok(ExitCode::SUCCESS)
}
