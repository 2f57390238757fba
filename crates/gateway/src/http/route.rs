//! The description of one endpoint, which is an entry of the route table.

use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::call::{Access, ApiCall, HandlerFuture};
use super::parameters::Parameter;
use super::problem::Code;

/// One method on one path.
pub(crate) struct Route {
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) access: Access,
    pub(crate) parameters: &'static [Parameter],
    pub(crate) body: Option<MediaType>,
    pub(crate) responses: &'static [ResponseSpec],
    /// The route's error codes, other than those of authorization, validation and resource limits.
    pub(crate) problems: &'static [Code],
    pub(crate) handler: Handler,
}

impl Route {
    /// Returns true if the route changes the cluster's configuration or access policy.
    pub(crate) fn is_administrative_change(&self) -> bool {
        matches!(self.access, Access::BucketAdmin | Access::Admin) && self.method != "GET"
    }
}

pub(crate) type Handler = fn(ApiCall) -> HandlerFuture;

/// A media type, with its schema if it is JSON.
pub(crate) struct MediaType(pub(crate) &'static str, pub(crate) Option<fn(&mut SchemaGenerator) -> Schema>);

/// A documented response: its status, description, bodies and headers.
pub(crate) struct ResponseSpec(
    pub(crate) u16,
    pub(crate) &'static str,
    pub(crate) &'static [MediaType],
    pub(crate) &'static [Parameter],
);

pub(crate) const fn json_of<T: JsonSchema>() -> MediaType {
    MediaType("application/json", Some(SchemaGenerator::subschema_for::<T>))
}

pub(crate) const RAW: MediaType = MediaType("application/octet-stream", None);
