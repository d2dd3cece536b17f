//! The command `agent web-chat`.

use std::{io::stdin, net::TcpListener, os::fd::AsFd};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use fleet_client::{Client, lookup::get_agent};

use crate::lookup::parse_agent;

/// Arguments of `agent web-chat`.
#[derive(Parser)]
pub struct WebChat {
    /// The bot, as FLEET/AGENT
    agent: String,
    /// Address for plain HTTP; - for a listening socket on standard input, as from systemd
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:7490")]
    listen: String,
}

pub async fn run(client: &Client, WebChat { agent, listen }: WebChat) -> Result<()> {
    let (id, name) = parse_agent(&agent)?;
    let spec = get_agent(client, &name).await?.agent.and_then(|it| it.spec);
    ensure!(
        spec.is_some_and(|it| it.has_web_chat()),
        "{id} has no web chat: add `web: {{}}` to the channels of its key `bot`"
    );
    let listener = match listen.as_str() {
        "-" => stdin().as_fd().try_clone_to_owned().map(TcpListener::from),
        address => TcpListener::bind(address),
    };
    let listener =
        listener.with_context(|| format!("cannot listen at {listen}: change --listen"))?;
    println!("http://{}/chat/{id}", listener.local_addr()?);
    eprintln!("this link works until Ctrl-C; with a domain, the nodes serve the same path");
    listener.set_nonblocking(true)?;
    fleet_page::chat::local::serve(client, id, listener.try_into()?).await
}
