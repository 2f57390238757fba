//! Kubernetes support: a node that runs in a StatefulSet follows the replica count, and can take its zone from
//! a label of its machine.

mod api;
mod scaling;

use std::path::{Path, PathBuf};
use std::{fs, io};

use chinwag_node::membership::{Name, NameError};
use futures_util::future::BoxFuture;

use self::api::KubernetesApi;
pub use self::api::KubernetesApiError;
pub use self::scaling::{ScalingTask, StatefulPod};

/// A Kubernetes setting of the node could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum KubernetesError {
    /// The Kubernetes API could not be read.
    #[error(transparent)]
    Api(#[from] KubernetesApiError),
    /// The node's name is not that of a pod of the StatefulSet.
    #[error("the node name {name} does not match the pod names of the StatefulSet {set}")]
    PodName {
        /// The node's name.
        name: Name,
        /// The name of the StatefulSet.
        set: String,
    },
    /// The machine lacks the zone label.
    #[error("the Kubernetes node {machine} has no label {label}")]
    ZoneMissing {
        /// The name of the Kubernetes node.
        machine: String,
        /// The name of the label.
        label: String,
    },
    /// The value of the zone label is not a valid name.
    #[error("the label {label} of the Kubernetes node {machine} is not a valid zone: {source}")]
    ZoneInvalid {
        /// The name of the Kubernetes node.
        machine: String,
        /// The name of the label.
        label: String,
        /// The underlying error.
        source: NameError,
    },
    /// The data directory of a retired node could not be renamed.
    #[error("cannot move the retired data directory to {}: {source}", path.display())]
    SetAside {
        /// The path that was accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl KubernetesError {
    /// Returns a remedy for the operator to try.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Api(_) => {
                "--stateful-set and --zone-label work only in a pod whose service account can read the \
                 Kubernetes API"
            }
            Self::PodName { .. } => "set --name to the name of the pod",
            Self::ZoneMissing { .. } | Self::ZoneInvalid { .. } => {
                "set the label with `kubectl label node`, or change --zone-label"
            }
            Self::SetAside { .. } => "set --data to a subdirectory of the volume",
        };
        Some(hint.to_owned())
    }
}

/// Returns the value of `label` on the machine that runs `pod`.
pub fn zone_from_label<'a>(
    pod: &'a Name,
    label: String,
    service_account: Option<&'a Path>,
) -> BoxFuture<'a, Result<Name, KubernetesError>> {
    Box::pin(async move {
        let api = KubernetesApi::from_environment(service_account)?;
        let machine = api.pod(pod.as_str()).await?.spec.node_name;
        match api.machine(&machine).await?.metadata.labels.get(&label) {
            Some(zone) => {
                Name::new(zone).map_err(|source| KubernetesError::ZoneInvalid { machine, label, source })
            }
            None => Err(KubernetesError::ZoneMissing { machine, label }),
        }
    })
}

/// Renames the data directory of a node that has left the cluster to `DIRECTORY.retired`, replacing an earlier
/// directory of that name. The next start then joins as a new node.
///
/// The node must have stopped, and must have handed off all its keys, hints and registers.
pub(crate) fn set_aside(directory: &Path) -> Result<(), KubernetesError> {
    let retired = directory.with_added_extension("retired");
    let rename = || {
        // A path such as `.` takes no extension.
        if retired != directory && retired.try_exists()? {
            fs::remove_dir_all(&retired)?;
        }
        fs::rename(directory, &retired)
    };
    rename().map_err(|source| KubernetesError::SetAside { path: retired.clone(), source })?;
    tracing::info!(
        path = %retired.display(),
        "moved the retired data directory; the next start of this pod joins the cluster as a new node"
    );
    Ok(())
}
