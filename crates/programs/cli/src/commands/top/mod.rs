//! The command `top`.
//!
//! `picture.rs` follows the stream of changes, `screen.rs` lays the picture out, and this file
//! reads the keys.

mod picture;
mod screen;

use std::{
    io::{IsTerminal, stdin, stdout},
    process::ExitCode,
    time::Duration,
};

use anyhow::Result;
use fleet_client::{Client, silence::KnownNodes, watch};
use fleet_proto::v1::{
    ExplainAgentRequest, WatchResponse, agent_service_client::AgentServiceClient,
};
use ratatui::{
    DefaultTerminal,
    crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers},
    text::Text,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use tonic::{Code, Status, Streaming};

use self::{
    picture::{Order, Picture},
    screen::{Screen, View},
};
use crate::{
    args::Global,
    client::{call, client},
    commands::agent::logs::read_last_lines,
    exit,
    lookup::display_agent,
};

/// Shortest pause between two pictures, unless the user presses a key.
const FRAME: Duration = Duration::from_millis(500);

/// Pause before the stream is opened again.
const RETRY: Duration = Duration::from_millis(500);

/// Width and height of the picture without a terminal.
const PRINTED: (usize, usize) = (80, 24);

/// Number of agents by which a page key moves the selection.
const PAGE: isize = 15;

/// The things for which the screen waits.
enum Input {
    Changes(Box<WatchResponse>),
    Lost(Status),
    /// Sentences about why no leader answers.
    Explained(Vec<String>),
    Terminal(Event),
    /// A text that the user has asked for, with its title.
    Text(String, String),
}

/// Passes the changes on, and opens the stream again whenever it breaks.
async fn follow(
    client: Client,
    nodes: KnownNodes,
    mut stream: Streaming<WatchResponse>,
    mut token: String,
    inputs: mpsc::Sender<Input>,
) -> Option<()> {
    loop {
        match watch::next(&mut stream).await {
            Ok(response) => {
                nodes.note(&response);
                if !response.resume_token.is_empty() {
                    token.clone_from(&response.resume_token);
                }
                inputs.send(Input::Changes(response.into())).await.ok()?;
            }
            Err(mut failure) => loop {
                inputs.send(Input::Lost(failure)).await.ok()?;
                sleep(RETRY).await;
                inputs
                    .send(Input::Explained(nodes.explain_if_leaderless(&client).await))
                    .await
                    .ok()?;
                match watch::open(&client, &token).await {
                    Ok(opened) => break stream = opened,
                    Err(again) => failure = again,
                }
            },
        }
    }
}

async fn explanation(client: &Client, name: &str) -> String {
    let request = ExplainAgentRequest { name: name.into() };
    match call!(client, AgentServiceClient::explain_agent, request).await {
        Ok(answer) => crate::commands::agent::explanation(&answer),
        Err(status) => status.message().into(),
    }
}

/// The state of the command.
struct Top {
    client: Client,
    picture: Picture,
    view: View,
    inputs: mpsc::Sender<Input>,
    /// The screen to which Esc leads from a text.
    previous: Screen,
}

impl Top {
    /// Moves the selection, and returns whether an agent is selected.
    fn select(&mut self, step: isize) -> bool {
        let found = self.picture.find(&self.view.query, self.view.order);
        let now = found.iter().position(|agent| agent.name == self.view.selected).unwrap_or(0);
        let next = found.get(now.saturating_add_signed(step)).or(found.last());
        self.view.selected = next.map(|agent| agent.name.clone()).unwrap_or_default();
        next.is_some()
    }

    /// Shows the log or the explanation of the selected agent, as soon as it has arrived.
    fn open(&mut self, is_log: bool) {
        if !self.select(0) {
            return;
        }
        let name = self.view.selected.clone();
        let title = format!("{} {}", if is_log { "Log of" } else { "Agent" }, display_agent(&name));
        self.show(Screen::Text { title: title.clone(), text: "…".into() });
        let client = self.client.clone();
        let inputs = self.inputs.clone();
        fleet_runtime::spawn(async move {
            let text = if is_log {
                read_last_lines(&client, &name, 100).await.unwrap_or_else(|it| it.message().into())
            } else {
                explanation(&client, &name).await
            };
            let nothing = "The log is empty.";
            inputs
                .send(Input::Text(title, if text.is_empty() { nothing.into() } else { text }))
                .await
                .ok()
        });
    }

    fn draw(&self, frame: &mut ratatui::Frame<'_>) {
        let area = frame.area();
        let lines = screen::lines(&self.picture, &self.view, area.width.into(), area.height.into());
        frame.render_widget(Text::from(lines), area);
    }

    fn show(&mut self, text: Screen) {
        self.previous = std::mem::replace(&mut self.view.screen, text);
    }

    /// Carries out a key, and returns whether the command goes on.
    fn press(&mut self, key: KeyEvent) -> bool {
        let view = &mut self.view;
        match (key.code, &view.screen) {
            (KeyCode::Char('c'), _) if key.modifiers.contains(KeyModifiers::CONTROL) => {
                return false;
            }
            (KeyCode::Char(letter), _) if view.is_typing => view.query.push(letter),
            (KeyCode::Backspace, _) if view.is_typing => drop(view.query.pop()),
            (KeyCode::Enter, _) if view.is_typing => view.is_typing = false,
            (KeyCode::Char('q'), _) => return false,
            (KeyCode::Esc, Screen::Text { .. }) => view.screen = std::mem::take(&mut self.previous),
            (KeyCode::Esc, _) => *view = View::default(),
            (_, Screen::Text { .. }) => {}
            (KeyCode::Char('/'), _) => {
                *view = View { screen: Screen::Agents, is_typing: true, ..View::default() }
            }
            (KeyCode::Char('p'), _) => self.show(screen::problems(&self.picture)),
            (
                KeyCode::Char('a') | KeyCode::Tab | KeyCode::Enter | KeyCode::Down,
                Screen::Cluster,
            ) => view.screen = Screen::Agents,
            (_, Screen::Cluster) => {}
            (KeyCode::Char('s'), _) => {
                view.selected.clear();
                view.order = match view.order {
                    Order::Trouble => Order::Memory,
                    Order::Memory => Order::Processor,
                    Order::Processor => Order::Trouble,
                };
            }
            (KeyCode::Down | KeyCode::Char('j'), _) => drop(self.select(1)),
            (KeyCode::Up | KeyCode::Char('k'), _) => drop(self.select(-1)),
            (KeyCode::PageDown, _) => drop(self.select(PAGE)),
            (KeyCode::PageUp, _) => drop(self.select(-PAGE)),
            (KeyCode::Enter | KeyCode::Char('e'), _) => self.open(false),
            (KeyCode::Char('l'), _) => self.open(true),
            _ => {}
        }
        true
    }

    async fn run(
        mut self,
        terminal: &mut DefaultTerminal,
        mut inputs: mpsc::Receiver<Input>,
    ) -> Result<()> {
        let mut told_to_end = signal(SignalKind::terminate())?;
        let mut drawn = Instant::now();
        let mut due = Some(drawn);
        loop {
            let input = tokio::select! {
                input = inputs.recv() => input,
                _ = told_to_end.recv() => None,
                () = sleep_until(due.unwrap_or(drawn)), if due.is_some() => {
                    terminal.draw(|frame| self.draw(frame))?;
                    drawn = Instant::now();
                    due = None;
                    continue;
                }
            };
            let is_of_user = matches!(input, Some(Input::Terminal(_) | Input::Text(..)));
            due = Some(if is_of_user { drawn } else { due.unwrap_or(drawn + FRAME) });
            match input {
                None => return Ok(()),
                Some(Input::Terminal(Event::Key(key))) if !self.press(key) => return Ok(()),
                Some(Input::Terminal(_)) => {}
                Some(Input::Changes(response)) => self.picture.apply(*response),
                Some(Input::Lost(status)) if status.code() == Code::Unauthenticated => {
                    return Err(status.into());
                }
                Some(Input::Lost(status)) => self.picture.failure = Some(status.message().into()),
                Some(Input::Explained(sentences)) => self.picture.explanation = sentences,
                Some(Input::Text(of, arrived)) => match &mut self.view.screen {
                    Screen::Text { title, text } if *title == of => *text = arrived,
                    _ => {}
                },
            }
        }
    }
}

/// Carries out `top`.
pub async fn run(global: &Global) -> Result<ExitCode> {
    let client = client(global)?;
    let nodes: KnownNodes = crate::client::known_nodes(global)?;
    let mut stream = match watch::open(&client, "").await {
        Err(status) if exit::is_unanswered(&status) => {
            eprintln!("{}", nodes.explain(&client).await.join("\n"));
            return Err(status.into());
        }
        opened => opened?,
    };
    let mut picture = Picture::default();
    let mut token = String::new();
    while token.is_empty() {
        let response = watch::next(&mut stream).await?;
        token.clone_from(&response.resume_token);
        nodes.note(&response);
        picture.apply(response);
    }
    if !stdout().is_terminal() || !stdin().is_terminal() {
        // The snapshot may be a second old, and no later picture would correct it.
        picture.apply(watch::next(&mut stream).await?);
        let mut lines = screen::lines(&picture, &View::default(), PRINTED.0, PRINTED.1);
        lines.pop();
        let lines: Vec<String> =
            lines.iter().map(|line| line.to_string().trim_end().into()).collect();
        println!("{}", lines.join("\n").trim_end());
        return Ok(ExitCode::SUCCESS);
    }
    let (inputs, received) = mpsc::channel(16);
    fleet_runtime::spawn(follow(client.clone(), nodes, stream, token, inputs.clone()));
    let mut terminal = ratatui::try_init()?;
    let keys = inputs.clone();
    std::thread::spawn(move || {
        while event::read().is_ok_and(|event| keys.blocking_send(Input::Terminal(event)).is_ok()) {}
    });
    let top = Top { client, picture, view: View::default(), inputs, previous: Screen::Cluster };
    let ended = top.run(&mut terminal, received).await;
    ratatui::restore();
    ended.map(|()| ExitCode::SUCCESS)
}
