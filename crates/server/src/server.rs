//! [`Server`]: the lifecycle of a started node and of the components around it.

use std::path::PathBuf;

use chinwag_node::runtime::MemoryGovernor;
use chinwag_node::storage::{CloseError, DiskOptions, EngineOpenError, ReplayedDirectory};
use chinwag_node::{Node, NodeFailure};
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use sd_notify::NotifyState;

use crate::kubernetes::{self, KubernetesError, ScalingTask};
use crate::{AddressResolver, NodeGateway, ReloadableSecret, ReloadableTls};

/// A started node, with everything that its process reloads or stops.
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// # async fn serve(mut server: chinwag_server::Server) -> Result<(), Box<dyn std::error::Error>> {
/// server.notify_ready();
/// let outcome = loop {
///     match tokio::time::timeout(Duration::from_secs(10), server.run()).await {
///         Ok(outcome) => break outcome,
///         Err(_elapsed) => server.refresh(),
///     }
/// };
/// server.shutdown().await?;
/// Ok(outcome?)
/// # }
/// ```
#[derive(Debug)]
pub struct Server {
    /// The running node.
    pub node: Node,
    /// The node's data directory.
    pub directory: PathBuf,
    /// The secret with which the node was started.
    pub secret_file: ReloadableSecret,
    /// The certificates from the operator's own authority, if the node has any.
    pub tls: Option<ReloadableTls>,
    /// The resolver of the seeds and of the advertised name.
    pub resolver: AddressResolver,
    /// The gateway, if the node serves HTTP or the Redis protocol.
    pub gateway: Option<NodeGateway>,
    /// The enforcer of the node's memory limit.
    pub memory: MemoryGovernor,
    /// The task that follows the replica count, if the node runs in a StatefulSet.
    pub scaling: Option<ScalingTask>,
}

/// A server has stopped, but not cleanly.
#[derive(Debug, thiserror::Error)]
pub enum ShutdownError {
    /// The store could not be closed. The next start recovers it as after a crash.
    #[error("cannot close the store cleanly: {0}")]
    Close(#[from] CloseError),
    /// The node has left the cluster, but its files may still hold values.
    #[error("cannot erase the data of this former member: {0}")]
    Erase(#[source] EngineOpenError),
    /// The data directory of a retired pod could not be set aside.
    #[error(transparent)]
    Kubernetes(#[from] KubernetesError),
}

impl ShutdownError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Kubernetes(error) => error.hint(),
            Self::Erase(_) => Some("delete the data directory, or start the node again to retry".to_owned()),
            Self::Close(_) => None,
        }
    }
}

impl Server {
    /// Reports to systemd that the node accepts requests.
    pub fn notify_ready(&self) {
        notify(NotifyState::Ready);
    }

    /// Tracks DNS names and enforces the memory limit, until the node has left the cluster or its pod has been
    /// drained. The caller may cancel this call and repeat it, but must shut the server down once it returns.
    ///
    /// # Errors
    /// Returns the failure of a node that cannot continue.
    pub async fn run(&mut self) -> Result<(), NodeFailure> {
        tokio::select! {
            biased;
            failure = self.node.failure() => Err(failure),
            () = self.node.decommissioned() => {
                tracing::info!("this node was decommissioned or removed, and has handed off its data");
                Ok(())
            }
            Some(()) = OptionFuture::from(self.scaling.as_mut().map(ScalingTask::drained)) => Ok(()),
            never = self.resolver.run(&self.node) => match never {},
            never = self.memory.enforce(&self.node) => match never {},
        }
    }

    /// Starts preparing a pod for its termination; [`run`](Self::run) returns when the node may stop. Returns
    /// false if the node is not in a StatefulSet, or if the drain has already started.
    pub fn start_drain(&mut self) -> bool {
        self.scaling.as_mut().is_some_and(ScalingTask::start_drain)
    }

    /// Rereads the secret and the certificates. An invalid file is logged, and its previous contents stay in use.
    pub fn refresh(&mut self) {
        let secret = self.secret_file.reload();
        if let Some(Err(error)) = secret.map(|secret| self.node.set_secret(secret)) {
            tracing::error!(
                %error,
                hint = error.hint(),
                "cannot apply the new cluster secret; keeping the previous one"
            );
        }
        if let Some(tls) = &mut self.tls {
            tls.reload(&self.node);
        }
        if let Some(gateway) = &self.gateway {
            gateway.refresh(&self.secret_file.secret, self.tls.as_ref().map(|tls| &tls.current));
        }
    }

    /// Finishes the requests in flight, and stops the gateway and the node. A node that has left the cluster then erases
    /// all data in its directory.
    ///
    /// # Errors
    /// See [`ShutdownError`].
    pub async fn shutdown(mut self) -> Result<(), ShutdownError> {
        let is_pod = self.scaling.take().is_some();
        let is_retired = self.node.decommissioned().now_or_never().is_some();
        notify(NotifyState::Stopping);
        if let Some(gateway) = self.gateway {
            gateway.stop().await;
        }
        self.node.shutdown().await?;
        if is_retired {
            ReplayedDirectory::read(&self.directory, DiskOptions::default())
                .and_then(ReplayedDirectory::retire)
                .map_err(ShutdownError::Erase)?;
            tracing::info!("erased this node's data; its data directory can be deleted");
            if is_pod {
                kubernetes::set_aside(&self.directory)?;
            }
        }
        Ok(())
    }
}

/// Reports `state` to systemd. Does nothing unless systemd asked for notifications.
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd of the node's state");
    }
}
