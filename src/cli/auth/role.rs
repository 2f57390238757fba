//! `chinwag auth role`: the named sets of grants that credentials have.

use chinwag_client::auth::{Grant, RoleInfo};
use chinwag_gateway::documents::RoleList;

use super::PolicyArgs;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};

/// Define the permissions that credentials can have
#[derive(Debug, clap::Subcommand)]
pub(crate) enum RoleCommand {
    /// Create a role, or replace its grants
    ///
    /// The change applies to the next request of every client that has the role.
    /// If any nodes have not confirmed the change, the command names them and exits with 4.
    #[command(after_long_help = "Examples:
  # Allow writes to keys that begin with eu/ in one bucket, and reads of another bucket
  chinwag auth role set shop write:carts/eu/ read:catalog")]
    Set {
        /// Role name: 1 to 64 letters, digits, `.`, `_` or `-`
        name: String,

        /// Grants, as LEVEL:BUCKET, LEVEL:BUCKET/PREFIX or monitor; LEVEL is read, write or admin
        ///
        /// Each level includes the lower levels. The bucket `*` stands for all buckets, and `admin:*` also
        /// allows managing nodes and credentials. The grant `monitor` allows reading the status and the
        /// metrics.
        #[arg(value_name = "GRANT", required = true)]
        grants: Vec<Grant>,

        #[command(flatten)]
        policy: PolicyArgs,
    },
    /// List the roles and their grants
    #[command(after_long_help = "Examples:
  # List the built-in roles and your own
  chinwag auth role list")]
    List(PolicyArgs),
    /// Delete a role that no active credential has
    ///
    /// If any nodes have not confirmed the change, the command names them and exits with 4.
    #[command(after_long_help = "Examples:
  # Delete a role
  chinwag auth role delete shop")]
    Delete {
        /// Role to delete
        name: String,

        #[command(flatten)]
        policy: PolicyArgs,
    },
}

impl RoleCommand {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Set { name, grants, policy } => {
                policy
                    .change(format!("set role {name}"), async |client| {
                        client.admin().set_role(&name, grants).await
                    })
                    .await
            }
            Self::Delete { name, policy } => {
                policy
                    .change(format!("deleted role {name}"), async |client| {
                        client.admin().delete_role(&name).await
                    })
                    .await
            }
            Self::List(policy) => list(&policy).await.map(|()| Exit::Success),
        }
    }
}

async fn list(policy: &PolicyArgs) -> Result<(), CliError> {
    let roles: Vec<_> = policy.read().await?.roles().collect();
    if policy.output.json {
        return output::print_json(&RoleList { roles });
    }
    let row = |role: RoleInfo| {
        let grants: Vec<_> = role.grants.iter().map(Grant::to_string).collect();
        vec![role.name, if role.built_in { "yes" } else { "no" }.to_owned(), grants.join(" ")]
    };
    let headings = ["name", "built-in", "grants"].map(|heading| (heading, Align::Left));
    output::print(&table(&headings, &Vec::from_iter(roles.into_iter().map(row))))
}
