//! The command `web`, which serves the page of `crates/platform/page` with the rights of a context.

use std::{
    io::stdin, net::SocketAddr, os::fd::AsFd, path::PathBuf, process::ExitCode, time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, Subcommand};
use fleet_client::watch;
use fleet_page::{
    Own, Site, certificate,
    listener::serve,
    tickets::{CODE_MS, Rights, Tickets},
};
use http::Uri;
use qrcode::{QrCode, render::unicode::Dense1x2};
use tokio::{net::TcpListener, time::timeout};
use tokio_rustls::TlsAcceptor;

use crate::{
    args::Global,
    client::{chosen_context, client, context_path, known_nodes},
    commands::browser::browse,
};

/// Longest time for which the command waits for the cluster before it serves the page.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(4);

/// Arguments of `web`.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Web {
    /// Address to listen on; only loopback works without --certificate
    #[arg(long, default_value = "127.0.0.1:0", value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Print the link, and start no browser
    #[arg(long)]
    no_browser: bool,
    /// Let the browser act with the rights of your context: chat, edit bots, stop agents
    #[arg(long, conflicts_with = "url")]
    actions: bool,
    /// Serve phones and other machines at this address, like `https://fleet.example.com`
    ///
    /// Browsers then log in with `access grant --page` or `web link`. Without --certificate, a
    /// proxy in front must do TLS.
    #[arg(long, value_parser = public_address)]
    url: Option<Uri>,
    /// File with the chain of a certificate for --url that browsers trust
    #[arg(long, requires_all = ["url", "key"], value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// File with the key of the certificate
    #[arg(long, requires = "certificate", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Take the listening socket from standard input, where systemd or the quickstart puts it.
    #[arg(long, hide = true)]
    socket_on_stdin: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Print a link and a QR code that log in one browser, within ten minutes
    ///
    /// Use the context and the --url with which the page is served. The browser stays logged in
    /// until it has not looked for 30 days, or until that context's grant ends. The link is
    /// read-only; `access grant --page` makes a link that allows actions.
    Link {
        /// Address of the page, like `https://fleet.example.com`
        #[arg(long, value_parser = public_address)]
        url: Uri,
        /// Let the browser read the logs of agents, which may have the messages of guests
        #[arg(long)]
        logs: bool,
    },
}

/// Parses the address at which other machines reach the page.
pub fn public_address(text: &str) -> Result<Uri, &'static str> {
    let is_site =
        |uri: &Uri| uri.scheme_str() == Some("https") && uri.path() == "/" && uri.query().is_none();
    let uri = text.to_lowercase().parse().ok().filter(is_site);
    uri.ok_or("write https://, a name and perhaps a port, without a path")
}

/// Returns the value of `Host` that browsers send to an address.
fn host_of(url: &Uri) -> String {
    let authority = url.authority().map_or("", |it| it.as_str());
    authority.strip_suffix(":443").unwrap_or(authority).into()
}

/// Returns the link with which browsers get the rights of a grant.
///
/// The token follows the `#`, so that it stays out of the logs of proxies.
pub fn grant_link(url: &Uri, token: &str) -> String {
    format!("https://{}/#grant/{token}", host_of(url))
}

fn public_tickets(global: &Global, url: &Uri) -> Result<Tickets> {
    let context = fleet_client::Context::load(&context_path(global)?);
    let context =
        context.context("a page for other machines needs a context file, best of a grant")?;
    Ok(Tickets::of(&context, &host_of(url)))
}

fn print_link(global: &Global, url: &Uri, reads_logs: bool) -> Result<()> {
    let code = public_tickets(global, url)?.code(Rights { reads_logs });
    let link = format!("https://{}/#login/{code}", host_of(url));
    let picture = QrCode::new(&link)?;
    // Most terminals are dark, and a camera expects dark squares on a light ground.
    let mut picture = picture.render::<Dense1x2>();
    eprintln!("{}", picture.dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build());
    eprintln!("This link logs in one browser, within {} minutes:", CODE_MS / 60_000);
    println!("{link}");
    Ok(())
}

impl Web {
    fn read_certificate(&self) -> Result<Option<TlsAcceptor>> {
        let host = self.url.as_ref().and_then(Uri::host).unwrap_or_default();
        let files = self.certificate.as_ref().zip(self.key.as_ref());
        files.map(|(chain, key)| certificate::read(chain, key, host)).transpose()
    }

    async fn bind(&self) -> Result<TcpListener> {
        if self.socket_on_stdin {
            let socket = std::net::TcpListener::from(stdin().as_fd().try_clone_to_owned()?);
            let address: SocketAddr = socket.local_addr()?;
            ensure!(
                address.ip().is_loopback() || self.certificate.is_some(),
                "the socket {address} is open to other machines: add --certificate and --key"
            );
            socket.set_nonblocking(true)?;
            return Ok(TcpListener::from_std(socket)?);
        }
        let address = self.listen;
        ensure!(
            address.ip().is_loopback() || self.certificate.is_some(),
            "--listen {address}: other machines need a real certificate; add --url, --certificate and --key"
        );
        let listener = TcpListener::bind(address).await;
        listener.with_context(|| format!("cannot listen on {address}: choose another --listen"))
    }
}

/// Carries out `web`.
pub async fn run(global: &Global, args: Web) -> Result<ExitCode> {
    if let Some(Command::Link { url, logs }) = &args.command {
        return print_link(global, url, *logs).map(|()| ExitCode::SUCCESS);
    }
    let tls = args.read_certificate()?;
    let listener = args.bind().await?;
    let address = listener.local_addr()?;
    let client = client(global)?;
    let nodes = known_nodes(global)?;
    let context = chosen_context(global, false)?;
    let mut has_leader = false;
    // A refused context would show nothing. A cluster that is down is a reason to show the page.
    match timeout(FIRST_ANSWER_MAX, watch::open(&client, "")).await {
        Err(_) => eprintln!("warning: no leader has answered yet"),
        Ok(Err(status)) if status.code() == tonic::Code::Unavailable => {
            eprintln!("warning: {}", status.message())
        }
        // A caller cannot watch the cluster, and still has the screens of its fleets.
        Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => {}
        Ok(opened) => {
            watch::next(&mut opened?).await.iter().for_each(|first| nodes.note(first));
            has_leader = true;
        }
    }
    let (tickets, hosts): (Tickets, Vec<String>) = match &args.url {
        Some(url) => {
            let host = host_of(url);
            eprintln!(
                "serving https://{host} on {address}. To log in: fleet-cluster web link --url https://{host}"
            );
            (public_tickets(global, url)?, vec![host])
        }
        None => {
            let tickets = Tickets::temporary();
            let link =
                format!("http://{address}/#login/{}", tickets.code(Rights { reads_logs: true }));
            eprintln!("serving the page until Ctrl-C. This link logs in one browser:");
            println!("{link}");
            if !args.no_browser {
                browse(&link).await;
            }
            (tickets, vec![address.to_string(), format!("localhost:{}", address.port())])
        }
    };
    let is_public = args.url.is_some();
    let tickets_act = args.actions;
    let site =
        Site::of_context(Own { context, client, nodes, tickets, hosts, is_public, tickets_act });
    if has_leader {
        let _ = timeout(FIRST_ANSWER_MAX, site.learn_rights()).await;
    }
    let warn = |error| eprintln!("warning: the previous certificate stays: {error:#}");
    match serve(listener, site, tls, || args.read_certificate().map_err(warn).ok()?).await {}
}
