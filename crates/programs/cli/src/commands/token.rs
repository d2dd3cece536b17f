//! The `token` commands.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Subcommand, ValueEnum};
use fleet_client::Client;
use fleet_proto::v1::{
    CreateTokenRequest, ListTokensRequest, ListTokensResponse, RevokeTokenRequest, Role as ApiRole,
    node::State, token_service_client::TokenServiceClient,
};

use crate::{
    args::{Format, Global, seconds},
    client::{call, client, request_id},
    lookup::list_nodes,
    output::{columns, last, print, short},
};

/// The `token` commands.
#[derive(Subcommand)]
pub enum Token {
    /// Create a join token and print it; it cannot be shown again
    ///
    /// Standard output has the token. Standard error has a line that joins a machine when you paste
    /// it into a root shell there. The token is in the arguments of no process that way.
    ///
    /// Example: `fleet-cluster token create --line | ssh root@node2 sh`
    Create {
        /// The best role that a node gets with this token
        #[arg(long, value_enum, default_value_t = Role::Voter)]
        role: Role,
        /// Lifetime of the token, like 30m or 24h
        #[arg(long, default_value = "1h", value_parser = seconds, value_name = "TIME")]
        ttl: u64,
        /// Number of nodes that may join with this token
        #[arg(long, default_value_t = 1, value_name = "COUNT")]
        uses: u32,
        /// Print only the token
        #[arg(short, long)]
        quiet: bool,
        /// Print only the line that joins a machine, on standard output
        #[arg(long, conflicts_with = "quiet")]
        line: bool,
    },
    /// List the join tokens, without their secrets
    #[command(alias = "ls")]
    List,
    /// Revoke a join token; nodes that have joined with it stay
    #[command(aliases = ["delete", "rm", "remove"])]
    Revoke {
        /// ID of the token, as `token list` shows it
        id: String,
    },
}

/// Roles that a join token can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// The node may become a voter, one of the nodes that decide by majority
    Voter,
    /// The node only runs agents
    Worker,
}

fn table(tokens: &ListTokensResponse) -> String {
    let now = i64::try_from(fleet_runtime::clock::now().0 / 1_000).unwrap_or(i64::MAX);
    let rows = tokens.tokens.iter().map(|token| {
        let left = token.expire_time.map_or(0, |at| at.seconds - now);
        let expires = if left >= 0 { format!("in {}m", left / 60) } else { "expired".into() };
        vec![
            last(&token.name).to_owned(),
            short(token.role().as_str_name()),
            token.uses_left.to_string(),
            expires,
        ]
    });
    columns(&["ID", "ROLE", "USES LEFT", "EXPIRES"], rows)
}

/// Returns the addresses through which a machine can join: those of the voters that are up.
async fn join_addresses(client: &Client) -> Result<Vec<String>> {
    let mut voters = list_nodes(client).await?.nodes;
    voters.retain(|node| node.role() == ApiRole::Voter);
    if voters.iter().any(|node| node.state() == State::Active) {
        voters.retain(|node| node.state() == State::Active);
    }
    Ok(voters.into_iter().map(|node| node.api_address).collect())
}

/// Returns the shell command that joins a machine. `echo` is a part of every shell, so no process
/// gets the token as an argument.
fn join_line(token: &str, addresses: &[String]) -> String {
    let words = addresses.iter().map(|address| {
        let is_plain = address.chars().all(|it| it.is_ascii_alphanumeric() || ".:-".contains(it));
        if is_plain { address.clone() } else { format!("'{}'", address.replace('\'', "'\\''")) }
    });
    let words: Vec<String> = words.collect();
    format!("echo {token} | fleet-cluster join {} --token-file -", words.join(" "))
}

/// Carries out a `token` command.
pub async fn run(global: &Global, command: Token) -> Result<ExitCode> {
    let client = client(global)?;
    match command {
        Token::Create { role, ttl, uses, quiet, line } => {
            // Ask first, because a token is lost if the command fails after creating it.
            let addresses = if quiet { Vec::new() } else { join_addresses(&client).await? };
            let role = if role == Role::Worker { ApiRole::Worker } else { ApiRole::Voter };
            let seconds = i64::try_from(ttl).unwrap_or(i64::MAX);
            let ttl = Some(prost_types::Duration { seconds, nanos: 0 });
            let (role, request_id) = (role.into(), request_id());
            let request = CreateTokenRequest { role, ttl, uses, request_id };
            let answer = call!(client, TokenServiceClient::create_token, request).await?;
            let command = join_line(&answer.secret, &addresses);
            if line {
                println!("{command}");
            } else if quiet || global.output == Format::Table {
                println!("{}", answer.secret);
            } else {
                print(global.output, "CreateTokenResponse", &answer, |_| answer.secret.clone())?;
            }
            if !quiet && !line {
                eprintln!(
                    "This token cannot be shown again. Paste this line into a root shell on the new \
                     machine:\n\n{command}"
                );
            }
        }
        Token::List => {
            let all = client
                .call(|channel| async move {
                    TokenServiceClient::new(channel)
                        .list_tokens(ListTokensRequest { page_size: 1_000, ..Default::default() })
                        .await
                })
                .await?;
            print(global.output, "ListTokensResponse", &all, |_| table(&all))?;
        }
        Token::Revoke { id } => {
            let (name, request_id) = (format!("tokens/{id}"), request_id());
            let request = RevokeTokenRequest { name, request_id };
            call!(client, TokenServiceClient::revoke_token, request).await?;
            eprintln!("token {id} is revoked");
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_quotes_addresses_that_a_shell_would_expand() {
        let line = join_line("FC1.a", &["n1.example:7400".into(), "[fd00::1]:7400".into()]);
        let join = "fleet-cluster join n1.example:7400 '[fd00::1]:7400' --token-file -";
        assert_eq!(line, format!("echo FC1.a | {join}"));
    }
}
