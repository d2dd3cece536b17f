//! The commands `agent login` and `agent admit`.

use std::{
    io::{IsTerminal, stdout},
    process::ExitCode,
};

use anyhow::{Result, bail, ensure};
use clap::Args;
use fleet_client::Client;
use fleet_proto::v1::{
    AdmitPersonRequest, AdmitPersonResponse, LinkChannelRequest, LinkChannelResponse,
    ListWaitingPersonsRequest, ListWaitingPersonsResponse, QrCode, WaitingPerson,
    access_service_client::AccessServiceClient, link_channel_response::Part,
};
use tonic::{Code, Status, Streaming};

use super::exec;
use crate::{
    args::Global,
    client::call,
    commands::idle::WAKE_WAIT,
    lookup::parse_agent,
    output::{columns, print},
};

/// Width of the light margin around a QR code, in modules.
const MARGIN: usize = 4;

/// Arguments of `agent login`.
#[derive(Args)]
pub struct Login {
    /// Name of the agent, like shop/support
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// Name of the channel, like whatsapp, or whatsapp/sales for a further account
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    channel: String,
    /// Forget the account that is linked now, and show a code for another account
    #[arg(long)]
    relink: bool,
}

/// Arguments of `agent admit`.
#[derive(Args)]
pub struct Admit {
    /// Name of the agent, like shop/support
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// The person's address from the list, like +15550100; leave it out to see the list
    sender: Option<String>,
    /// Look only at this channel, like whatsapp or whatsapp/sales
    #[arg(long)]
    channel: Option<String>,
}

/// Draws a code with two rows in each line. The ink is light, because most terminals are dark.
fn drawn(code: &QrCode, has_colours: bool) -> String {
    let is_dark = |x: usize, y: usize| -> bool {
        let row: Option<&String> = y.checked_sub(MARGIN).and_then(|y| code.rows.get(y));
        row.and_then(|row| row.as_bytes().get(x.checked_sub(MARGIN)?)) == Some(&b'1')
    };
    let side: usize = code.rows.len() + 2 * MARGIN;
    let line = |y: usize| -> String {
        let sign = |x: usize| match (is_dark(x, y), is_dark(x, y + 1)) {
            (false, false) => '█',
            (false, true) => '▀',
            (true, false) => '▄',
            (true, true) => ' ',
        };
        let signs: String = (0..side).map(sign).collect();
        if has_colours { format!("\x1b[97;40m{signs}\x1b[0m\n") } else { signs + "\n" }
    };
    (0..side).step_by(2).map(line).collect()
}

/// Links an account. A caller who may run commands gets the runtime's own login, which can also ask
/// questions.
pub async fn login(global: &Global, client: &Client, args: Login) -> Result<ExitCode> {
    let Login { agent, channel, relink } = args;
    if channel == "whatsapp" {
        eprintln!("note: an account that demands a passkey cannot be linked");
    }
    if !relink {
        match exec::login(client, agent.clone(), channel.clone()).await {
            Err(error)
                if error.downcast_ref().map(Status::code) == Some(Code::PermissionDenied) => {}
            ended => return ended,
        }
    }
    let request: LinkChannelRequest =
        LinkChannelRequest { name: parse_agent(&agent)?.1, channel: channel.clone(), relink };
    let client: Client = client.with_attempt(WAKE_WAIT);
    let mut answers: Streaming<LinkChannelResponse> =
        call!(client, AccessServiceClient::link_channel, request).await?;
    let mut outcome: &str = "was linked already; --relink links another account";
    while let Some(answer) = answers.message().await? {
        let show = |text: String| print(global.output, "LinkChannelResponse", &answer, |_| text);
        match &answer.part {
            Some(Part::Code(code)) => {
                outcome = "is linked";
                show(drawn(code, stdout().is_terminal()) + "Scan the newest code with the app.")?;
            }
            Some(Part::Linked(_)) => {
                show(format!("{channel} of agent {agent} {outcome}"))?;
                return Ok(ExitCode::SUCCESS);
            }
            None => {}
        }
    }
    bail!("agent {agent} ended the login without an outcome; try again")
}

fn table(persons: &[WaitingPerson]) -> String {
    let row =
        |it: &WaitingPerson| vec![it.sender.clone(), it.channel.clone(), it.display_name.clone()];
    columns(&["SENDER", "CHANNEL", "NAME"], persons.iter().map(row))
}

/// Lists the persons who wait for admission, or admits one person.
pub async fn admit(global: &Global, client: &Client, args: Admit) -> Result<()> {
    let Admit { agent, sender, channel } = args;
    let name: String = parse_agent(&agent)?.1;
    let client: Client = client.with_attempt(WAKE_WAIT);
    let request: ListWaitingPersonsRequest = ListWaitingPersonsRequest { name: name.clone() };
    let mut list: ListWaitingPersonsResponse =
        call!(client, AccessServiceClient::list_waiting_persons, request).await?;
    list.persons.retain(|it| channel.as_ref().is_none_or(|channel| it.channel == *channel));
    let Some(sender) = sender else {
        return print(global.output, "ListWaitingPersonsResponse", &list, |_| table(&list.persons));
    };
    list.persons.retain(|it| it.sender == sender);
    let Some(WaitingPerson { channel, id, .. }) = list.persons.pop() else {
        bail!(
            "{sender} does not wait; `fleet-cluster agent admit {agent}` lists the persons who do"
        )
    };
    ensure!(list.persons.is_empty(), "{sender} waits in several channels: add --channel");
    let request: AdmitPersonRequest = AdmitPersonRequest { name, channel, id };
    let answer: AdmitPersonResponse =
        call!(client, AccessServiceClient::admit_person, request).await?;
    print(global.output, "AdmitPersonResponse", &answer, |_| {
        format!("agent {agent} answers {sender} from the next message on")
    })
}
