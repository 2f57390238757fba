//! Discovery for Redis Sentinel clients. Every node accepts writes, so each server names itself as the master, and
//! the other nodes as sentinels. A client whose server fails asks the next sentinel, and continues there.

use bytes::Bytes;
use chinwag_client::Client;

use super::commands::SentinelQuery;
use super::error::{CommandError, CommandResult};
use super::reply::Reply;
use crate::shared::limits::COMMAND_TIMEOUT;
use crate::shared::settings::HostPort;

/// The names that `SENTINEL MASTERS` lists. The other subcommands accept any name.
const MASTER_NAMES: [&str; 2] = ["mymaster", "chinwag"];

/// Answers a query to the server at the address `own`.
pub(super) async fn answer(query: SentinelQuery, own: &HostPort, client: &Client) -> CommandResult<Reply> {
    let master = |name: Bytes, sentinel_count: usize| {
        let count = ("num-other-sentinels", sentinel_count.to_string().into());
        Reply::map(describe(name, own, "master").into_iter().chain([count, ("num-slaves", "0".into())]))
    };
    Ok(match query {
        SentinelQuery::MasterAddress => {
            Reply::array([own.host.clone(), own.port.to_string()].map(Bytes::from))
        }
        SentinelQuery::Master(name) => master(name, other_sentinels(own, client).await?.len()),
        SentinelQuery::Masters => {
            let sentinel_count = other_sentinels(own, client).await?.len();
            Reply::array(MASTER_NAMES.map(|name| master(name.into(), sentinel_count)))
        }
        SentinelQuery::Sentinels => {
            let sentinels = other_sentinels(own, client).await?;
            Reply::array(
                sentinels.iter().map(|it| Reply::map(describe(it.to_string().into(), it, "sentinel"))),
            )
        }
        SentinelQuery::Replicas => Reply::Array(Vec::new()),
    })
}

async fn other_sentinels(own: &HostPort, client: &Client) -> CommandResult<Vec<HostPort>> {
    let client = client.clone().with_timeout(COMMAND_TIMEOUT / 2);
    let addresses = client.admin().resp_addresses().await.map_err(CommandError::from_read_error)?;
    Ok(addresses.iter().filter_map(|address| address.parse().ok()).filter(|address| address != own).collect())
}

fn describe(name: Bytes, address: &HostPort, flags: &'static str) -> [(&'static str, Bytes); 4] {
    [
        ("name", name),
        ("ip", address.host.clone().into()),
        ("port", address.port.to_string().into()),
        ("flags", flags.into()),
    ]
}
