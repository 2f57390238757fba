//! Applies a new configuration to the data directory, and checks that the directory is compatible with it.

use chinwag_membership::{NodeId, ReplicationFactor};
use chinwag_storage::{ReadError, Store, StoredLayout, WriteError};
use chinwag_topology::{ClusterConfiguration, VoterState};

use crate::buckets::{Bucket, DEFAULT, bucket_id, has_settings};
use crate::cluster::view::buckets_of;
use crate::config::Config;
use crate::metadata;

/// Persists `voter_state`, which replaces the configuration `before`, and updates the sync state of the local
/// replica groups.
pub(crate) fn persist_configuration(
    store: &Store,
    me: NodeId,
    before: &ClusterConfiguration,
    voter_state: &VoterState,
) -> Result<(), WriteError> {
    let after = &voter_state.configuration;
    let lists_this_directory = |configuration: &ClusterConfiguration| {
        configuration
            .members()
            .get(&me)
            .is_some_and(|it| it.storage_id.is_none_or(|it| it == voter_state.storage_id))
    };
    let is_mine = lists_this_directory(after);
    let is_continuation = after.id() == before.id() || after.id().descends_from(before.id());
    // The sync state is void if it refers to another cluster, or if another data directory has acknowledged
    // writes under this node's name.
    let is_reset = !is_continuation || lists_this_directory(before) && !is_mine;
    if is_reset {
        store.set_synced_epoch(
            &store.stored_groups().into_iter().map(|group| (group, None)).collect::<Vec<_>>(),
        )?;
    }
    if !after.members().is_empty() {
        // The records of a deleted bucket stay in their replica groups until they are removed.
        let buckets = after.buckets().iter().chain(after.deleted_buckets());
        store.set_classes(
            after.default_class(),
            buckets
                .filter(|bucket| bucket.n.is_some())
                .map(|bucket| (bucket_id(bucket), bucket.class(after.parameters())))
                .collect(),
        )?;
        store.set_deleted_buckets(after.deleted_buckets().iter().map(bucket_id).collect());
        store.set_delete_retentions(
            after.buckets().iter().map(|bucket| (bucket_id(bucket), bucket.delete_retention)),
        );
    }
    if after.parameters() != before.parameters() {
        drop(store.put_metadata(metadata::CLUSTER_PARAMETERS, &metadata::encode(after.parameters()))?);
    }
    if before.current_members().any(|member| !after.is_current_member(member)) {
        // The former member may have taken away the only record of a removal, or a value that a watcher has read.
        store.change_logs().record_gap();
    }
    // A replica group that had no registers had no votes to lose.
    store.registers().mark_repaired(|group| !before.has_registers(group));
    // Write the acceptor statuses before the voter state: under an earlier configuration they allow no more
    // than the earlier statuses did.
    drop(store.put_metadata(metadata::ACCEPTOR_STATUSES, &metadata::encode(&voter_state.acceptor_statuses))?);
    drop(store.put_metadata(metadata::VOTER_STATE, &voter_state.to_record())?);
    // The first primaries of a replica group have nothing to stream, unless they have lost a disk since.
    let is_new = |group| is_reset || before.placement(group).replicas().is_empty();
    let was_member =
        !is_reset && before.is_current_member(me) || after.id().epoch() == 0 || after.members().len() == 1;
    let first = after.placements().filter(|&(group, placement)| {
        is_mine && was_member && is_new(group) && placement.move_epoch() == 0 && placement.contains(me)
    });
    store.set_synced_epoch(&first.map(|(group, _)| (group, Some(0))).collect::<Vec<_>>())
}

/// The reason why this node cannot adopt a cluster's buckets. The texts `stored`, `cluster` and `configured`
/// each describe a bucket's kind and N.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BucketCheckError {
    #[error("this node has n = {own}, but the cluster was created with {cluster}")]
    DefaultClass { own: ReplicationFactor, cluster: ReplicationFactor },
    #[error(
        "the data directory contains keys of bucket `{name}` ({stored}), but the cluster has no bucket with \
         that name and those settings"
    )]
    StoredKeys { name: String, stored: String },
    #[error("bucket `{name}` has {cluster} in the cluster, but this node is configured with {configured}")]
    Settings { name: String, cluster: String, configured: String },
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl BucketCheckError {
    /// Returns a suggested remedy, if one is known.
    pub(crate) fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::StoredKeys { .. } => {
                "check --seed-node and --data. Keep this data directory, which may hold the only copy of its data, \
                 and use a new directory to join this cluster"
            }
            Self::DefaultClass { cluster, .. } => &format!(
                "start the node with --n {cluster}. If its data directory contains keys, keep that directory and \
                 check --seed-node, or join with a new directory"
            ),
            Self::Settings { name, .. } => &format!(
                "a bucket's kind cannot change; remove [buckets.{name}]{} from this node's settings",
                if name == DEFAULT { " and --kind" } else { "" }
            ),
            Self::Read(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// Fails if a bucket of the cluster has another kind than this node's settings, or another kind or replication class
/// than its stored keys.
pub(crate) fn check_buckets(
    config: &Config,
    store: &Store,
    before: &ClusterConfiguration,
    after: &ClusterConfiguration,
) -> Result<(), BucketCheckError> {
    if after.members().is_empty() {
        return Ok(());
    }
    let n = after.default_replication_factor();
    let written = buckets_of(before);
    let buckets = buckets_of(after);
    let describe = |bucket: &Bucket| format!("kind {} and n {}", bucket.kind, bucket.replication_factor(n));
    let StoredLayout { has_records, buckets_in_use: with_keys } = store.stored_layout()?;
    let [own, cluster] = [before, after].map(|configuration| configuration.parameters().initial_n);
    if own != cluster && has_records {
        return Err(BucketCheckError::DefaultClass { own, cluster });
    }
    for stored in
        with_keys.iter().filter_map(|&it| written.by_id(it)).filter(|_| !before.members().is_empty())
    {
        if buckets.by_id(bucket_id(stored)).is_none_or(|current| {
            current.kind != stored.kind
                || current.class(after.parameters()) != stored.class(before.parameters())
        }) {
            return Err(BucketCheckError::StoredKeys { name: stored.name.clone(), stored: describe(stored) });
        }
    }
    for configured in
        config.buckets.to_vec().iter().filter(|bucket| !has_settings(&Bucket::new(DEFAULT), bucket))
    {
        match buckets.by_name(&configured.name) {
            Some(current) if has_settings(current, configured) => {}
            // The settings may describe a deleted bucket whose name was reused.
            Some(current) if current.lifecycle.incarnation == 0 && current.kind != configured.kind => {
                return Err(BucketCheckError::Settings {
                    name: configured.name.clone(),
                    cluster: describe(current),
                    configured: describe(configured),
                });
            }
            Some(_) | None => tracing::warn!(
                hint = "use `chinwag bucket create` or `chinwag bucket set`",
                "ignoring [buckets.{}] in the configuration file: it does not match the existing cluster, \
                 and bucket settings in the file apply only when a cluster is created",
                configured.name
            ),
        }
    }
    Ok(())
}
