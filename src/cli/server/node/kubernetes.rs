//! Kubernetes support: a node that runs in a StatefulSet follows the replica count, and can take its zone from
//! a label of its machine.

mod api;
mod scaling;

use std::path::{Path, PathBuf};
use std::{fs, io};

use chinwag_node::membership::{Name, NameError};

use self::api::{ApiError, KubernetesApi};
pub(super) use self::scaling::{ScalingTask, StatefulPod};
use crate::cli::failure::Diagnostic;

/// A Kubernetes setting of the node could not be applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubernetesError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the node name {name} does not match the pod names of the StatefulSet {set}")]
    PodName { name: Name, set: String },
    #[error("the Kubernetes node {machine} has no label {label}")]
    ZoneMissing { machine: String, label: String },
    #[error("the label {label} of the Kubernetes node {machine} is not a valid zone: {source}")]
    ZoneInvalid { machine: String, label: String, source: NameError },
    #[error("cannot move the retired data directory to {}: {source}", path.display())]
    SetAside { path: PathBuf, source: io::Error },
}

impl Diagnostic for KubernetesError {
    fn hint(&self) -> Option<String> {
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
pub(super) async fn zone_from_label(
    pod: &Name,
    label: String,
    service_account: Option<&Path>,
) -> Result<Name, KubernetesError> {
    let api = KubernetesApi::from_environment(service_account)?;
    let machine = api.pod(pod.as_str()).await?.spec.node_name;
    match api.machine(&machine).await?.metadata.labels.get(&label) {
        Some(zone) => {
            Name::new(zone).map_err(|source| KubernetesError::ZoneInvalid { machine, label, source })
        }
        None => Err(KubernetesError::ZoneMissing { machine, label }),
    }
}

/// Renames the data directory of a node that has left the cluster to `DIRECTORY.retired`, replacing an earlier
/// directory of that name. The next start then joins as a new node.
///
/// The node must have stopped, and must have handed off all its keys, hints and registers.
pub(super) fn set_aside(directory: &Path) -> Result<(), KubernetesError> {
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
