//! `chinwag cluster members`: prints one node's membership list, and optionally follows its changes.

use std::time::Duration;

use chinwag_client::wire::{MemberChange, MemberInfo, WatchCursor, WatchResponse, WatchUpdate};
use chinwag_client::{Client, DialError, ErrorCode, RequestError};
use chinwag_gateway::documents::MemberList;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit, SignalError};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::read_failed;
use crate::cli::signals::interrupt_signal;

/// List the cluster's members and their states
///
/// Prints one line per member, as seen by the node that responds. The states are alive, suspect (missed a
/// probe), down (unresponsive for a long time) and left (shut down gracefully). A member that is down or has
/// left still owns its partitions. If a member is rejecting writes, for example because its disk is full, the
/// reason is printed below the table.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Follow failures and restarts as they are detected
  chinwag cluster members --watch")]
pub(crate) struct MembersCommand {
    /// Keep running and print each membership change until Ctrl-C; with --json, print one object per line
    ///
    /// Contacts only the first --connect node, and retries while that node is unreachable. If the command
    /// missed changes while the node was unreachable, it prints the full table again.
    #[arg(long)]
    watch: bool,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// How long one long-poll request waits for a membership change.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay before retrying a node that is unreachable.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl MembersCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        if self.watch {
            let client = self.connection.first_node_client()?;
            let result = tokio::select! {
                biased;
                interrupted = interrupt_signal() => Ok(interrupted.map_err(SignalError)?),
                result = watch_changes(&client, self.output.json) => result,
            };
            client.close().await;
            return result.map(|()| Exit::Success);
        }
        let client = self.connection.client()?;
        let response = client.members().await;
        client.close().await;
        let members = response.map_err(read_failed)?;
        if self.output.json {
            output::print_json(&MemberList { members })?;
        } else {
            output::print(&render(&members))?;
        }
        Ok(Exit::Success)
    }
}

/// Prints the membership list and then every change, until the output is closed or a request fails
/// permanently.
async fn watch_changes(client: &Client, as_json: bool) -> Result<(), CliError> {
    let mut cursor: Option<WatchCursor> = None;
    let mut is_disconnected = false;
    loop {
        match client.watch_members(cursor, LONG_POLL_TIMEOUT).await {
            Ok(WatchResponse { cursor: next, update }) => {
                output::print_chunk(&render_update(&update, as_json))?;
                cursor = Some(next);
                is_disconnected = false;
            }
            // These errors are not retryable.
            Err(error)
                if matches!(
                    error.code(),
                    ErrorCode::Invalid | ErrorCode::Unauthenticated | ErrorCode::Forbidden
                ) =>
            {
                return Err(read_failed(error));
            }
            Err(
                error @ (RequestError::Protocol(_)
                | RequestError::Connect { reason: DialError::Rejected(..), .. }),
            ) => return Err(read_failed(error)),
            Err(error) => {
                if !is_disconnected {
                    output::print_stderr(&format!(
                        "{}; retrying until the node responds",
                        read_failed(error)
                    ));
                }
                is_disconnected = true;
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Formats a membership update for printing.
fn render_update(update: &WatchUpdate, as_json: bool) -> String {
    match update {
        WatchUpdate::Snapshot(members) if as_json => {
            output::json_line(&MemberList { members: members.clone() })
        }
        WatchUpdate::Snapshot(members) => render(members),
        WatchUpdate::Changes(changes) => changes
            .iter()
            .map(|change| if as_json { format!("{}\n", change_json(change)) } else { change_line(change) })
            .collect(),
    }
}

/// Formats the time of a change, which is by the wall clock of the reporting node.
fn format_time(change: &MemberChange) -> String {
    let at = std::time::UNIX_EPOCH + Duration::from_millis(change.at_ms);
    humantime::format_rfc3339_millis(at).to_string()
}

fn change_line(change: &MemberChange) -> String {
    let MemberChange { kind, name, address, incarnation, generation, by, .. } = change;
    let by = by.as_ref().map(|by| format!(", reported by {by}")).unwrap_or_default();
    format!(
        "{}  {name}  {kind}{by}  ({address}, incarnation {incarnation}, generation {generation})\n",
        format_time(change)
    )
}

fn change_json(change: &MemberChange) -> Json {
    json!({
        "time": format_time(change),
        "change": change.kind.to_string(),
        "name": change.name,
        "address": change.address.to_string(),
        "incarnation": change.incarnation,
        "generation": change.generation,
        "by": change.by,
    })
}

/// Formats the membership list, one line per member.
pub(crate) fn render(members: &[MemberInfo]) -> String {
    let headings = [
        ("name", Align::Left),
        ("address", Align::Left),
        ("state", Align::Left),
        ("incarnation", Align::Right),
        ("generation", Align::Right),
    ];
    let row = |member: &MemberInfo| {
        vec![
            member.name.clone(),
            member.address.to_string(),
            member.state.to_string(),
            member.incarnation.to_string(),
            member.generation.to_string(),
        ]
    };
    let mut out = table(&headings, &members.iter().map(row).collect::<Vec<_>>());
    for member in members {
        if let Some(reason) = &member.rejects_writes {
            out.push_str(&format!("{} rejects writes: {reason}\n", member.name));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use chinwag_client::wire::{MemberChangeKind, MemberState};

    use super::*;

    fn members() -> Vec<MemberInfo> {
        let member = |name: &str, port: u16, state, incarnation| MemberInfo {
            name: name.to_owned(),
            address: ([127, 0, 0, 1], port).into(),
            state,
            incarnation,
            generation: 1,
            rejects_writes: None,
        };
        vec![member("a", 7001, MemberState::Alive, 0), member("west-2", 17002, MemberState::Suspect, 12)]
    }

    #[test]
    fn one_line_per_member() {
        assert_eq!(
            render(&members()),
            "name    address          state    incarnation  generation\n\
             a       127.0.0.1:7001   alive              0           1\n\
             west-2  127.0.0.1:17002  suspect           12           1\n"
        );
    }

    #[test]
    fn change_is_rendered_with_timestamp() {
        let change = MemberChange {
            at_ms: 1_795_172_108_250,
            kind: MemberChangeKind::Suspect,
            name: "b".to_owned(),
            address: ([127, 0, 0, 1], 7002).into(),
            incarnation: 3,
            generation: 9,
            by: Some("c".to_owned()),
        };
        let update = WatchUpdate::Changes(vec![change.clone(), MemberChange { by: None, ..change }]);
        assert_eq!(
            render_update(&update, false),
            "2026-11-20T10:55:08.250Z  b  suspect, reported by c  (127.0.0.1:7002, incarnation 3, generation 9)\n\
             2026-11-20T10:55:08.250Z  b  suspect  (127.0.0.1:7002, incarnation 3, generation 9)\n"
        );
        let lines = render_update(&update, true);
        let first: Json = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
        assert_eq!((&first["change"], &first["by"]), (&json!("suspect"), &json!("c")));
        assert_eq!(render_update(&WatchUpdate::Changes(Vec::new()), true), "", "nothing happened");
    }

    #[test]
    fn json_has_all_member_fields() {
        assert_eq!(
            json!(MemberList { members: members() })["members"][1],
            json!({
                "name": "west-2", "address": "127.0.0.1:17002", "state": "suspect", "incarnation": 12, "generation": 1,
                "rejects_writes": null,
            })
        );
    }

    #[test]
    fn member_rejecting_writes_is_listed_with_reason() {
        let mut members = members();
        members[1].rejects_writes = Some("the disk of /data is full".to_owned());
        assert!(render(&members).ends_with("1\nwest-2 rejects writes: the disk of /data is full\n"));
        assert_eq!(
            json!(MemberList { members })["members"][1]["rejects_writes"],
            "the disk of /data is full"
        );
    }
}
