//! A node's certificates from the operator's own certificate authority, and their reloading.

use chinwag_node::Node;
use chinwag_protocol::tls::{NodeTls, TlsFiles, TlsMode};
use chinwag_protocol::{TlsEnvironment, TlsError};

/// A node's certificates, with the files from which they are reloaded.
#[derive(Debug)]
pub struct ReloadableTls {
    files: TlsFiles,
    /// The last valid contents of the files.
    pub current: NodeTls,
}

impl ReloadableTls {
    /// Reads `files`. Fails unless they hold a valid certificate for a node, with its key and its authority.
    pub fn read(files: TlsFiles, mode: TlsMode) -> Result<Self, TlsError> {
        let certificates = files.read_for_node(&TlsEnvironment::default())?;
        Ok(Self { files, current: NodeTls { certificates, mode } })
    }

    /// Rereads the files, and applies them to `node` if they have changed and are valid. Logs any problem.
    pub(crate) fn reload(&mut self, node: &Node) {
        if let Err(error) = self.try_reload(node) {
            tracing::warn!(
                %error,
                hint = error.hint(),
                "cannot reload the node's certificates; keeping the previous ones"
            );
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
