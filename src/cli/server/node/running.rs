//! The run loop of `chinwag node`: handles signals, and reloads the settings and the log.

use chinwag_node::NodeFailure;
use chinwag_server::Server;

use super::settings::NodeSettings;
use super::{NodeCommand, NodeCommandError};
use crate::allocator;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::log::Logger;
use crate::cli::signals::{ServerAction, ServerSignals};

/// A started server, with its settings and its log.
pub(super) struct NodeProcess {
    pub(super) command: NodeCommand,
    /// The settings at startup, except that the log file is the current one.
    pub(super) initial_settings: NodeSettings,
    pub(super) log: Logger,
    pub(super) server: Server,
}

impl NodeProcess {
    /// Runs the node until a signal or a failure, then shuts it down. A second signal abandons the graceful
    /// shutdown.
    pub(super) async fn serve(mut self, mut signals: ServerSignals) -> Result<Exit, NodeCommandError> {
        self.server.notify_ready();
        let failure = self.run_until_stopped(&mut signals).await;
        match &failure {
            None => tracing::info!("shutting down; send a second signal to exit immediately"),
            // Log the failure now, because a stalled disk may block the shutdown. It is not reported again
            // afterwards.
            Some(failure @ (NodeFailure::Store(_) | NodeFailure::Panicked(_))) => {
                tracing::error!("shutting down: {failure}")
            }
            Some(NodeFailure::Rejected { .. }) => {}
        }
        let stopped = tokio::select! {
            biased;
            stopped = self.server.shutdown() => stopped.map(|()| Exit::Success),
            () = signals.shutdown.recv() => Ok(Exit::Failed),
        };
        match failure {
            Some(NodeFailure::Store(_) | NodeFailure::Panicked(_)) => Ok(Exit::Failed),
            Some(failure @ NodeFailure::Rejected { .. }) => Err(failure.into()),
            None => Ok(stopped?),
        }
    }

    async fn run_until_stopped(&mut self, signals: &mut ServerSignals) -> Option<NodeFailure> {
        loop {
            let action = tokio::select! {
                biased;
                action = signals.next() => action,
                outcome = self.server.run() => return outcome.err(),
            };
            match action {
                ServerAction::Shutdown => {
                    if !self.server.start_drain() {
                        return None;
                    }
                }
                ServerAction::Reload => self.reload(),
                ServerAction::Refresh => self.server.refresh(),
            }
            if self.server.node.is_idle() {
                allocator::release_memory();
            }
        }
    }

    fn reload(&mut self) {
        let needs_restart = self.reload_settings();
        if let Err(error) = self.log.reopen(self.initial_settings.log_file.as_deref()) {
            tracing::warn!(
                %error,
                hint = error.hint(),
                "cannot reopen the log file; keeping the previous destination"
            );
        }
        self.server.refresh();
        match needs_restart {
            Ok(false) => tracing::info!("reloaded the configuration"),
            Ok(true) => tracing::warn!(
                "some changed settings require a restart; reloaded only `log`, `log_file`, `seed_node` \
                 and `repair_bandwidth`"
            ),
            Err(error) => {
                tracing::warn!(
                    %error,
                    hint = error.hint(),
                    "cannot reload the configuration; keeping the previous settings"
                )
            }
        }
    }

    /// Rereads the settings and applies all reloadable ones, or none on error. Returns whether any setting
    /// that needs a restart has changed.
    fn reload_settings(&mut self) -> Result<bool, CliError> {
        let settings = self.command.settings()?;
        let mut config = settings.config()?;
        config.advertise = Some(self.server.node.address());
        config.validate().map_err(NodeCommandError::from)?;
        let seeds = settings.seeds(&config)?;
        self.log.set_filter(settings.log_filter())?;
        self.server.node.set_repair_bandwidth(config.limits.repair_bandwidth);
        self.server.resolver.seeds = seeds;
        self.initial_settings.log_file.clone_from(&settings.log_file);
        Ok(settings.without_reloadable() != self.initial_settings.without_reloadable())
    }
}
