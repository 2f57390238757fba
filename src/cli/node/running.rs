//! A member between its start and its end: follows its names and files, and tells systemd how it stands.

use chinwag_node::{Node, NodeFailure};
use sd_notify::NotifyState;

use super::http::NodeGateway;
use super::memory::Limit;
use super::settings::Settings;
use super::{NodeCommand, NodeError};
use crate::cli::failure::{Exit, Failure};
use crate::cli::log::Log;
use crate::cli::names::Names;
use crate::cli::secret;
use crate::cli::signals::{Order, Orders};

pub(super) struct Running {
    pub(super) command: NodeCommand,
    /// The settings at the start, with the log's file as it is now.
    pub(super) given: Settings,
    pub(super) log: Log,
    pub(super) followed: secret::Followed,
    pub(super) names: Names,
    pub(super) node: Node,
    pub(super) gateway: Option<NodeGateway>,
    pub(super) memory: Limit,
}

impl Running {
    /// Runs the member until a signal or a failure, then stops it. A second signal does not wait for the stop.
    pub(super) async fn serve(mut self, mut orders: Orders) -> Result<Exit, NodeError> {
        notify(NotifyState::Ready);
        let failure = self.follow(&mut orders).await;
        notify(NotifyState::Stopping);
        match &failure {
            None => tracing::info!("stopping; a second signal stops at once"),
            // Said before the stop, which a disk that hangs may hold up; and nothing but this.
            Some(failure @ (NodeFailure::Store(_) | NodeFailure::Panicked(_))) => {
                tracing::error!("{failure}; stopping")
            }
            Some(NodeFailure::Rejected(_)) => {}
        }
        let stopping = async {
            if let Some(gateway) = self.gateway {
                gateway.stop().await;
            }
            self.node.shutdown().await
        };
        tokio::select! {
            biased;
            stopped = stopping => match failure {
                Some(NodeFailure::Store(_) | NodeFailure::Panicked(_)) => Ok(Exit::Failed),
                Some(failure @ NodeFailure::Rejected(_)) => Err(failure.into()),
                None => stopped.map(|()| Exit::Done).map_err(NodeError::from),
            },
            () = orders.ending.asked() => Ok(Exit::Failed),
        }
    }

    async fn follow(&mut self, orders: &mut Orders) -> Option<NodeFailure> {
        loop {
            let order = tokio::select! {
                biased;
                order = orders.next() => order,
                failure = self.node.failure() => return Some(failure),
                () = self.node.decommissioned() => {
                    tracing::info!("this member has left or was removed, and holds nothing: its data directory can be deleted");
                    Order::End
                }
                never = self.names.follow(&self.node) => match never {},
                never = self.memory.hold(&self.node) => match never {},
            };
            match order {
                Order::End => return None,
                Order::Reload => self.reload(),
                Order::Refresh => self.refresh(),
            }
            if self.node.is_idle() {
                chinwag_allocator::give_back();
            }
        }
    }

    fn refresh(&mut self) {
        let secret = self.followed.changed();
        if let Some(Err(error)) = secret.map(|it| self.node.set_secret(it)) {
            tracing::error!(%error, "handshakes go by the secret as it was");
        }
        self.gateway.as_ref().inspect(|gateway| gateway.refresh(&self.followed.secret));
    }

    fn reload(&mut self) {
        let needs_restart = self.take_settings();
        if let Err(error) = self.log.reopen(self.given.log_file.as_deref()) {
            tracing::warn!(%error, "the log goes where it went");
        }
        self.refresh();
        match needs_restart {
            Ok(false) => tracing::info!("reloaded"),
            Ok(true) => tracing::warn!(
                "reloaded log, log-file, seed and repair-bandwidth; what else has changed needs a restart"
            ),
            Err(error) => tracing::warn!(%error, "the settings stay as they were"),
        }
    }

    /// Takes all of the settings that can change, or none. Returns whether others have changed too.
    fn take_settings(&mut self) -> Result<bool, Failure> {
        let settings = self.command.settings()?;
        let mut config = settings.config()?;
        config.advertise = Some(self.node.address());
        config.validate().map_err(NodeError::from)?;
        let seeds = settings.seeds(&config)?;
        self.log.filter(settings.log())?;
        self.node.set_repair_bandwidth(config.limits.repair_bandwidth);
        (self.names.seeds, self.given.log_file) = (seeds, settings.log_file.clone());
        Ok(settings.fixed() != self.given.fixed())
    }
}

/// Does nothing unless systemd has asked for it.
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "systemd was not told how the member stands");
    }
}
