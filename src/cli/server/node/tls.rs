//! A node's certificates from the operator's own certificate authority, and their reloading.

use chinwag_node::Node;
use chinwag_protocol::tls::{NodeTls, TlsFiles, TlsMode};
use chinwag_protocol::{TlsEnvironment, TlsError, split_hint};
use serde::Deserialize;

use super::NodeCommandError;
use super::settings::NodeSettings;

/// The value of `--tls-mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum TlsModeArg {
    /// Trust both the secret and --tls-ca, and present a certificate derived from the secret
    Accept,
    /// Trust both the secret and --tls-ca, and present --tls-cert
    Prefer,
    /// Trust only --tls-ca, and present --tls-cert
    Require,
}

/// A node's certificates, with the files from which they are reloaded.
#[derive(Debug)]
pub(super) struct ReloadableTls {
    files: TlsFiles,
    pub(super) current: NodeTls,
}

impl ReloadableTls {
    /// Reads and verifies the files that `settings` names. Returns `None` if the node uses only the secret.
    pub(super) fn read(settings: &NodeSettings) -> Result<Option<Self>, NodeCommandError> {
        let files = match [&settings.tls_ca, &settings.tls_cert, &settings.tls_key].map(Clone::clone) {
            [None, None, None] if settings.tls_mode.is_none() => return Ok(None),
            [Some(ca), Some(cert), Some(key)] => TlsFiles { ca, cert, key },
            _ => return Err(NodeCommandError::NodeTls),
        };
        let mode = match settings.tls_mode {
            Some(TlsModeArg::Accept) => TlsMode::Accept,
            Some(TlsModeArg::Prefer) => TlsMode::Prefer,
            Some(TlsModeArg::Require) | None => TlsMode::Require,
        };
        let certificates = files.read_for_node(&TlsEnvironment::default())?;
        Ok(Some(Self { files, current: NodeTls { certificates, mode } }))
    }

    /// Rereads the files, and applies them to `node` if they have changed and are valid. Logs any problem.
    pub(super) fn reload(&mut self, node: &Node) {
        if let Err(error) = self.try_reload(node) {
            let message = error.to_string();
            let (error, hint) = split_hint(&message);
            tracing::warn!(%error, hint, "cannot reload the node's certificates; keeping the previous ones");
        }
    }

    fn try_reload(&mut self, node: &Node) -> Result<(), TlsError> {
        let certificates = self.files.read_for_node(&TlsEnvironment::default())?;
        if certificates != self.current.certificates {
            let next = NodeTls { certificates, mode: self.current.mode };
            node.set_tls(&next)?;
            self.current = next;
            tracing::info!("reloaded the node's certificates");
        }
        Ok(())
    }
}
