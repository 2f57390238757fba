//! `chinwag bucket list`: prints the settings and sizes of the buckets, and the free disk space of the nodes.

use bytesize::ByteSize;
use chinwag_client::admin::BucketSettings;
use chinwag_client::sizes::{ClusterSizes, NodeDisk};
use chinwag_gateway::documents::BucketList;
use serde::Serialize;

use super::{BucketRequestArgs, or_dash, render};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::read_failed;

#[derive(Serialize)]
struct ListDocument<'a> {
    #[serde(flatten)]
    settings: BucketList,
    /// Null if the sizes are unknown.
    sizes: Option<&'a ClusterSizes>,
}

impl BucketRequestArgs {
    pub(super) async fn list(&self) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let listed = async { Ok((client.admin().buckets().await?, client.admin().sizes().await)) }.await;
        client.close().await;
        let (buckets, sizes) = listed.map_err(read_failed)?;
        // Any credential may list the buckets, but the sizes need the permission `monitor`.
        let sizes = sizes
            .inspect_err(|error| output::print_stderr(&format!("warning: the sizes are unknown: {error}")))
            .ok();
        if self.output.json {
            output::print_json(&ListDocument { settings: buckets.into(), sizes: sizes.as_ref() })?;
        } else {
            output::print(&render_with_disks(&buckets, sizes.as_ref()))?;
        }
        sizes.iter().flat_map(warnings).for_each(|warning| output::print_stderr(&warning));
        Ok(Exit::Success)
    }
}

fn render_with_disks(buckets: &[BucketSettings], sizes: Option<&ClusterSizes>) -> String {
    let Some(sizes) = sizes else { return render(buckets, &[]) };
    let row = |disk: &NodeDisk| vec![disk.name.clone(), or_dash(disk.free_bytes.map(ByteSize))];
    let disks = table(
        &[("node", Align::Left), ("free disk space", Align::Right)],
        &Vec::from_iter(sizes.nodes.iter().map(row)),
    );
    format!("{}\n{disks}", render(buckets, &sizes.buckets))
}

fn warnings(sizes: &ClusterSizes) -> impl Iterator<Item = String> {
    let recounting =
        Vec::from_iter(sizes.nodes.iter().filter(|disk| disk.is_recounting).map(|disk| disk.name.clone()));
    let lists = [
        ("are extrapolated without these nodes", sizes.missing_nodes.clone()),
        ("may be wrong until these nodes have recounted their keys", recounting),
    ];
    let nonempty = lists.into_iter().filter(|(_, nodes)| !nodes.is_empty());
    nonempty.map(|(problem, nodes)| format!("warning: the sizes {problem}: {}", nodes.join(", ")))
}
