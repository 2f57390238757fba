//! The JSON documents that both the HTTP API and the command line's `--json` produce. A response that needs
//! no conversion, such as [`ClusterLinks`](chinwag_client::admin::ClusterLinks), is its own document.
//!
//! ```no_run
//! use chinwag_gateway::documents::KeyDocument;
//!
//! # async fn example(client: chinwag_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let document = KeyDocument::from_get("cart".into(), client.get("cart").await?);
//! println!("{}", serde_json::to_string(&document)?);
//! # Ok(())
//! # }
//! ```

mod access;
mod bucket;
mod cluster;
mod key;
mod value;

pub use access::{CreatedCredential, CredentialList, RoleList};
pub use bucket::{BucketDocument, BucketList};
pub use cluster::{MemberList, OwnerRange, RingDocument, StatusDocument};
pub(crate) use key::BatchWriteDocument;
pub use key::{ChangesDocument, KeyDocument, OperationDocument, OperationValue, WriteDocument};
pub(crate) use value::{HashFields, format_dots, remaining_ms};
pub use value::{JsonBytes, format_dot};
