//! Converts the messages that this node exchanges with nodes of version 0.2.0, which have protocol level 1, and keeps
//! newer messages and settings away from those nodes.

use std::net::SocketAddr;

use chinwag_membership::NodeId;
use chinwag_protocol::PROTOCOL_LEVEL;
use chinwag_protocol::compat::{LeveledResponse, UPGRADE_HINT};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_topology::{ClusterVersion, NodeReports};

use super::view::ClusterView;
use super::wire::{NodeSettings, PeerRequest, PeerResponse, ScanRequest};
use super::{Peers, RpcError};

impl LeveledResponse for PeerResponse {
    fn to_level_1(&self) -> Option<Self> {
        match self {
            Self::Coordinated(outcome) => Some(Self::Level1Coordinated(outcome.clone().map(Into::into))),
            Self::ConfigurationSynced { member, report, configuration: Some(configuration) }
                if configuration.protocol_level() > 1 =>
            {
                Some(Self::ConfigurationSynced {
                    member: *member,
                    report: report.clone(),
                    configuration: None,
                })
            }
            _ => None,
        }
    }

    fn into_current(self) -> Self {
        match self {
            Self::Level1Coordinated(outcome) => Self::Coordinated(outcome.map(Into::into)),
            current => current,
        }
    }
}

impl Peers {
    /// Fails if the node at `address` could not decode `request`.
    pub(super) async fn check_level(
        &self,
        address: SocketAddr,
        request: &PeerRequest,
    ) -> Result<(), RpcError> {
        let needed = match request {
            PeerRequest::Scan { scan: ScanRequest::Versions(_), .. } | PeerRequest::Links => 2,
            PeerRequest::SyncConfiguration { configuration: Some(configuration), .. } => {
                configuration.protocol_level()
            }
            _ => return Ok(()),
        };
        self.connections.ready(address).await?;
        if self.connections.level(address) >= Some(needed) {
            return Ok(());
        }
        Err(RpcError::Rejected("the node runs version 0.2.0, and must be upgraded".to_owned()))
    }

    /// Returns the newest cluster version that the node at `address` supported when this node last connected to it.
    pub(crate) fn supported_version_at(&self, address: SocketAddr) -> Option<ClusterVersion> {
        self.connections.level(address).map(ClusterVersion::supported_at)
    }

    /// Returns the protocol level that `node` had when this node last connected to it.
    pub(crate) fn level_of(&self, view: &ClusterView, node: NodeId) -> Option<u16> {
        if node == self.me { Some(PROTOCOL_LEVEL) } else { self.connections.level(view.address(node)?) }
    }

    /// Connects to `node` if necessary, and returns its protocol level.
    pub(crate) async fn current_level(&self, node: NodeId) -> Result<Option<u16>, RpcError> {
        let address = self.address(node)?;
        self.connections.ready(address).await?;
        Ok(self.connections.level(address))
    }

    /// Returns the members that are not known to have protocol level 2.
    pub(crate) fn outdated_members(&self, view: &ClusterView) -> impl Iterator<Item = NodeId> {
        unproven_members(view).filter(|&node| self.level_of(view, node) < Some(2))
    }

    /// Fails unless every member can store a bucket that has a delete retention. A member that has sent none of the
    /// `reports` may return with any version.
    pub(crate) fn check_delete_retention(
        &self,
        view: &ClusterView,
        reports: &NodeReports,
    ) -> Result<(), ErrorResponse> {
        let obstacle = |node| {
            if !reports.contains_key(&node) {
                return Some(format!("{} is not responding", view.name(node)));
            }
            (self.level_of(view, node) < Some(2)).then(|| format!("{} runs that version", view.name(node)))
        };
        let obstacles = Vec::from_iter(unproven_members(view).filter_map(obstacle)).join(", ");
        if obstacles.is_empty() {
            return Ok(());
        }
        let message =
            format!("cannot set a delete retention while a member may run version 0.2.0: {obstacles}");
        Err(ErrorResponse::invalid(message).with_hint(UPGRADE_HINT))
    }
}

/// Returns all members, unless the configuration itself proves that they have protocol level 2.
fn unproven_members(view: &ClusterView) -> impl Iterator<Item = NodeId> {
    (view.configuration.protocol_level() < 2)
        .then(|| view.configuration.current_members())
        .into_iter()
        .flatten()
}

/// Returns `settings` as they are sent to a peer. Version 0.2.0 calls background read repair `on`, and would warn
/// that the settings differ if it received another word.
pub(crate) fn settings_to_wire(settings: NodeSettings) -> NodeSettings {
    rename_read_repair(settings, "background", "on")
}

/// Reverses [`settings_to_wire`].
pub(crate) fn settings_from_wire(settings: NodeSettings) -> NodeSettings {
    rename_read_repair(settings, "on", "background")
}

fn rename_read_repair(mut settings: NodeSettings, from: &str, to: &str) -> NodeSettings {
    if let Some(value) = settings.flags.get_mut("read-repair")
        && value == from
    {
        to.clone_into(value);
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_read_repair_is_sent_as_on() {
        for (value, sent) in [("background", "on"), ("off", "off"), ("blocking", "blocking")] {
            let flags = [("read-repair", value), ("hinted-handoff", "on")];
            let flags = flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())).into();
            let settings = NodeSettings { flags, secrets: Vec::new() };
            let on_wire = settings_to_wire(settings.clone());
            assert_eq!(on_wire.flags["read-repair"], sent);
            assert_eq!(settings_from_wire(on_wire).flags, settings.flags);
        }
    }
}
