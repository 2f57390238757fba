//! `chinwag cluster join`, `decommission`, `remove` and `replace`. Each command submits one ring change,
//! prints the rebalance plan, and waits until the change is complete.

use bytesize::ByteSize;
use chinwag_client::admin::{ClusterStatus, MemberMove, NodeStatus, RebalancePlan, RingChange, ZoneReplicas};
use chinwag_client::wire::MemberState;
use chinwag_client::{Client, RequestError};
use chinwag_text::shell;

use super::status;
use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::{admin_failed, read_failed};

/// Add waiting nodes to the ring
///
/// Partitions are streamed to the new nodes before they serve reads. Use this command for nodes that were
/// started with --join manual, or whose zone would take replicas from other zones; other nodes join automatically.
/// If you name a member, the command cancels its decommission, and applies the zone that it was restarted with.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Add two nodes in one rebalance
  chinwag cluster join d e")]
pub(crate) struct JoinCommand {
    /// Names of the nodes to add
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    how: RingChangeArgs,
}

/// Decommission running nodes
///
/// Each node hands off all its partitions to other nodes, leaves the cluster permanently, and exits. To take
/// a node offline temporarily, stop its process instead: a stopped node keeps its partitions.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Preview the decommission of node c
  chinwag cluster decommission c --dry-run

  # Move the data off node c, and stop it
  chinwag cluster decommission c")]
pub(crate) struct DecommissionCommand {
    /// Names of the nodes to decommission [default: the first --connect node]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    how: RingChangeArgs,
}

/// Remove permanently failed nodes and reassign their partitions
///
/// A write is lost if only the removed nodes stored it, which can happen at consistency level `one`. If the
/// removal could also lose writes that a quorum acknowledged, the command fails unless you pass
/// --data-is-lost.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Preview the removal of the failed node c
  chinwag cluster remove c --dry-run

  # Remove the node
  chinwag cluster remove c")]
pub(crate) struct RemoveCommand {
    /// Names of the nodes to remove
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    consent: DataLossArgs,
    #[command(flatten)]
    how: RingChangeArgs,
}

/// Replace a node with a new one in a single rebalance
///
/// Start the new node with --join manual first. The old node is decommissioned if it is running, and removed
/// otherwise.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Preview the replacement of node c with node d
  chinwag cluster replace c d --dry-run

  # Replace the node
  chinwag cluster replace c d")]
pub(crate) struct ReplaceCommand {
    /// Name of the node to replace
    old: String,
    /// Name of the new node
    new: String,
    #[command(flatten)]
    consent: DataLossArgs,
    #[command(flatten)]
    how: RingChangeArgs,
}

#[derive(Debug, clap::Args)]
struct DataLossArgs {
    /// Proceed even if writes that a quorum acknowledged may be lost, and print the affected partitions
    #[arg(long)]
    data_is_lost: bool,
}

#[derive(Debug, clap::Args)]
struct RingChangeArgs {
    /// Print the rebalance plan without applying it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// `decommission` was given no node name, and the `--connect` name resolves to several nodes. Whichever node
/// answered would leave, and repeating the command would decommission another one.
#[derive(Debug, thiserror::Error)]
#[error("cannot tell which node to decommission, because {0} resolves to several nodes")]
struct AmbiguousNodeError(String);

impl Diagnostic for AmbiguousNodeError {
    fn hint(&self) -> Option<String> {
        Some("name the node, as in `chinwag cluster decommission NAME`".to_owned())
    }
}

/// `replace` would change the number of members.
#[derive(Debug, thiserror::Error)]
enum ReplacementError {
    #[error("{new} cannot replace {old}, because {new} is already a member of the cluster")]
    NewIsMember { old: String, new: String },
    #[error("{new} cannot replace {old}, because {old} is not a member of the cluster")]
    OldIsNotMember { old: String, new: String },
}

impl Diagnostic for ReplacementError {
    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::NewIsMember { old, new } => format!(
                "start a new node with `--join manual`, and name that node. If {new} is the new node and has \
                 already joined, run `chinwag cluster decommission {old}`, or `chinwag cluster remove {old}` if \
                 {old} is lost",
                old = shell::quote(old)
            ),
            Self::OldIsNotMember { new, .. } => format!(
                "`chinwag cluster status` lists the members. To add {new} without replacing a node, run \
                 `chinwag cluster join {new}`",
                new = shell::quote(new)
            ),
        })
    }
}

impl JoinCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.how.connection.client()?;
        self.how.run(client, RingChange { join: self.names, ..RingChange::default() }).await
    }
}

impl DecommissionCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let Self { names: mut leave, how } = self;
        let client =
            if leave.is_empty() { how.connection.first_node_client() } else { how.connection.client() }?;
        if leave.is_empty() {
            if how.connection.is_first_ambiguous() {
                return Err(AmbiguousNodeError(how.connection.first_address().to_owned()).into());
            }
            leave.push(client.admin().status().await.map_err(read_failed)?.node);
        }
        how.run(client, RingChange { leave, ..RingChange::default() }).await
    }
}

impl RemoveCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.how.connection.client()?;
        let data_is_lost = self.consent.data_is_lost;
        self.how.run(client, RingChange { remove: self.names, data_is_lost, ..RingChange::default() }).await
    }
}

impl ReplaceCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        use NodeStatus::{Joining, Leaving, Member};
        let client = self.how.connection.client()?;
        let data_is_lost = self.consent.data_is_lost;
        let ClusterStatus { members, .. } = client.admin().status().await.map_err(read_failed)?;
        let status_of = |name: &str| members.iter().find(|it| it.name == name).map(|it| it.status);
        let (old, new) = (self.old, self.new);
        match (status_of(&old), status_of(&new)) {
            // The cluster rejects this request, and explains how to replace a disk.
            _ if old == new => {}
            (Some(Joining | Member), Some(Joining | Member)) | (_, Some(Leaving)) => {
                return Err(ReplacementError::NewIsMember { old, new }.into());
            }
            // The command may be repeating a replacement that was committed.
            (_, Some(Joining | Member)) => output::print_stderr(&format!(
                "{new} is already a member, so this command adds no node and only waits until {old} has left"
            )),
            (Some(Joining | Member | Leaving), _) => {}
            _ => return Err(ReplacementError::OldIsNotMember { old, new }.into()),
        }
        let is_running = members.iter().any(|member| member.name == old && member.usage.is_some());
        let mut change = RingChange { join: vec![new], data_is_lost, ..RingChange::default() };
        if is_running { &mut change.leave } else { &mut change.remove }.push(old);
        self.how.run(client, change).await
    }
}

impl RingChangeArgs {
    async fn run(&self, client: Client, change: RingChange) -> Result<Exit, CliError> {
        let leaving = change.leave.clone();
        let request = async |client: &Client| {
            client.admin().change_ring(RingChange { dry_run: self.dry_run, ..change }).await
        };
        Rebalance { connection: &self.connection, output: &self.output, dry_run: self.dry_run, leaving }
            .run(client, request)
            .await
    }
}

/// The settings of a command that starts a rebalance.
pub(crate) struct Rebalance<'a> {
    pub(crate) connection: &'a ConnectionArgs,
    pub(crate) output: &'a OutputArgs,
    pub(crate) dry_run: bool,
    /// The nodes that stop at the end, and so cannot report it.
    pub(crate) leaving: Vec<String>,
}

impl Rebalance<'_> {
    /// Sends `request`, prints its plan, and waits until the rebalance is complete.
    pub(crate) async fn run(
        self,
        client: Client,
        request: impl AsyncFnOnce(&Client) -> Result<RebalancePlan, RequestError>,
    ) -> Result<Exit, CliError> {
        let mut staying = client.members().await.map_err(read_failed)?;
        staying.retain(|member| member.state == MemberState::Alive && !self.leaving.contains(&member.name));
        let plan = request(&client).await.map_err(admin_failed)?;
        if self.output.json {
            output::print_json(&plan)?;
        } else {
            output::print(&render(&plan))?;
        }
        client.close().await;
        if self.dry_run {
            output::print_stderr("dry run: nothing was changed");
            return Ok(Exit::Success);
        }
        output::print_stderr(&format!(
            "the change was committed at epoch {}; the rebalance continues if you interrupt this command",
            plan.epoch
        ));
        let client = self.connection.client_with_extra_nodes(staying.iter().map(|it| it.address))?;
        let settled = status::wait_until_stable(&client, plan.epoch).await;
        client.close().await;
        output::print_stderr(&format!(
            "the rebalance completed at epoch {}",
            settled.map_err(admin_failed)?.epoch
        ));
        Ok(Exit::Success)
    }
}

pub(crate) fn render(plan: &RebalancePlan) -> String {
    use Align::{Left, Right};
    let row = |MemberMove { member, partitions_in, partitions_out, keys, bytes }: &MemberMove| {
        vec![
            member.clone(),
            partitions_out.to_string(),
            partitions_in.to_string(),
            keys.to_string(),
            ByteSize(*bytes).to_string(),
        ]
    };
    let headings = [
        ("name", Left),
        ("partitions out", Right),
        ("partitions in", Right),
        ("keys in", Right),
        ("estimated size", Right),
    ];
    let mut out = match &plan.moves[..] {
        [] => "no partitions need to move\n".to_owned(),
        moves => table(&headings, &moves.iter().map(row).collect::<Vec<_>>()),
    };
    if !plan.zones.is_empty() {
        out += &format!("\n{}\n", render_zones(&plan.zones));
    }
    if !plan.buckets.is_empty() {
        out += &format!("the replication factor changes for these buckets: {}\n", plan.buckets.join(", "));
    }
    out.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}\n")));
    if !plan.partitions_at_risk.is_empty() {
        let range = |run: &[u16]| {
            if run.len() == 1 { run[0].to_string() } else { format!("{}-{}", run[0], run[run.len() - 1]) }
        };
        let ranges: Vec<String> =
            plan.partitions_at_risk.chunk_by(|a, b| a.checked_add(1) == Some(*b)).map(range).collect();
        out += &format!(
            "acknowledged writes may be lost in partitions {}\nto find the partition of a key, run \
             `chinwag cluster ring --key KEY`\n",
            ranges.join(", ")
        );
    }
    out
}

fn render_zones(zones: &[ZoneReplicas]) -> String {
    use Align::{Left, Right};
    let range = |&[least, most]: &[usize; 2]| {
        if least == most { least.to_string() } else { format!("{least}-{most}") }
    };
    let row = |ZoneReplicas { zone, n, before, after }: &ZoneReplicas| {
        vec![zone.as_deref().unwrap_or("-").to_owned(), n.to_string(), range(before), range(after)]
    };
    let headings = [("zone", Left), ("n", Right), ("replicas before", Right), ("replicas after", Right)];
    table(&headings, &Vec::from_iter(zones.iter().map(row)))
}
