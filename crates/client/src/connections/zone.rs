//! The client's zone, and its connection to a node of that zone for requests at a local consistency level.
//!
//! The zone is fixed once it is known. If the client failed over to another zone, a local read could miss
//! the client's own local write.

use std::net::SocketAddr;
use std::sync::Arc;

use chinwag_protocol::frame::Caller;
use chinwag_protocol::tls::certificate_rejection;
use chinwag_protocol::wire::{
    ErrorResponse, KeyRequest, KeysRequest, Request, Response, RoutingRequest, ZoneInfo,
};
use tokio::time::{Instant, timeout_at};

use super::{ConnectionManager, NodeConnection};
use crate::client::RequestError;
use crate::happy_eyeballs::first_success;

/// A client's knowledge of its zone.
#[derive(Debug, Default)]
pub(super) struct ClientZone {
    /// The zone's name. `None` while the zone is unknown, and in a cluster without zones.
    pub(super) name: Option<String>,
    /// The addresses of the zone's members.
    pub(super) addresses: Vec<SocketAddr>,
    /// The node of the zone that serves the requests that are not routed by key.
    pub(super) contact: Option<Arc<NodeConnection>>,
}

impl ClientZone {
    /// Updates the addresses of the zone's members, and drops a contact that is now in another zone.
    fn refresh(&mut self, zones: ZoneInfo) {
        self.addresses.clear();
        for (address, zone) in zones.members {
            if zone == self.name {
                self.addresses.push(address);
            } else {
                self.contact.take_if(|contact| contact.address == address);
            }
        }
    }

    /// Drops the contact if `failed` belongs to it, so that the zone's other members are tried first.
    pub(super) fn rotate_contact(&mut self, failed: &Caller) {
        if let Some(contact) = self.contact.take_if(|contact| contact.caller.is_same(failed)) {
            self.addresses.sort_by_key(|&address| address == contact.address);
        }
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.name.is_some() || !self.addresses.is_empty()
    }

    pub(super) fn open_contact(&self) -> Option<Arc<NodeConnection>> {
        self.contact.clone().filter(|node| !node.caller.is_closed())
    }
}

impl ConnectionManager {
    pub(crate) fn set_zone(&self, name: String) {
        *self.zone.lock() = ClientZone { name: Some(name), ..ClientZone::default() };
        self.mark_rings_stale();
    }

    /// Returns true if only a node of the client's zone may coordinate `request`. A client that does not
    /// route by key has a zone only if it was given one.
    pub(crate) fn must_stay_in_zone(&self, request: &Request) -> bool {
        let consistency = match request {
            Request::Key(KeyRequest::Read(read)) if !read.local => read.options.consistency,
            Request::Key(KeyRequest::Write(write)) => write.options.consistency,
            Request::Keys(KeysRequest::List(page) | KeysRequest::ListConflicts(page)) => {
                page.coverage.consistency
            }
            Request::Keys(KeysRequest::Poll(poll)) => poll.changes.coverage.consistency,
            Request::Keys(KeysRequest::Compare(compare)) => compare.page.coverage.consistency,
            _ => return false,
        };
        consistency.is_local() && (self.replicas.is_some() || self.zone.lock().is_in_use())
    }

    /// Returns true if `node` is known to be in the client's zone.
    pub(crate) fn is_in_zone(&self, node: &NodeConnection) -> bool {
        self.zone.lock().addresses.contains(&node.address)
    }

    /// Returns a connection to a node of the client's zone.
    pub(crate) async fn zone_contact(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<NodeConnection>, RequestError> {
        if let Some(contact) = self.zone.lock().open_contact() {
            return Ok(contact);
        }
        // Boxed because this future is large, and would otherwise be part of every request's future.
        let connected = timeout_at(deadline, Box::pin(self.connect_to_zone(deadline))).await;
        connected.unwrap_or_else(|_elapsed| Err(self.zone_unreachable()))
    }

    async fn connect_to_zone(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<NodeConnection>, RequestError> {
        let _connecting = self.connecting_to_zone.lock().await;
        if let Some(contact) = self.zone.lock().open_contact() {
            return Ok(contact);
        }
        // The known members come first, because the contact node may be behind a network partition.
        if let Some(member) = self.connect_to_zone_member(deadline).await {
            return Ok(member);
        }
        let contact = self.contact(deadline).await;
        let contact = contact.map_err(|(address, reason)| RequestError::from_dial(address, reason))?;
        let is_in_zone = self.refresh_zone(&contact, deadline).await;
        if is_in_zone.inspect_err(|_| self.rotate_contact(&contact.caller))? {
            self.zone.lock().contact = Some(contact.clone());
            return Ok(contact);
        }
        self.connect_to_zone_member(deadline).await.ok_or_else(|| self.zone_unreachable())
    }

    async fn connect_to_zone_member(self: &Arc<Self>, deadline: Instant) -> Option<Arc<NodeConnection>> {
        let addresses = self.zone.lock().addresses.clone();
        let attempts = addresses.into_iter().map(|address| {
            let manager = self.clone();
            async move {
                let (member, driver) = manager.clone().connect(address, deadline).await.map_err(drop)?;
                tokio::spawn(driver);
                if let Ok(true) = manager.refresh_zone(&member, deadline).await {
                    return Ok(member);
                }
                member.connection.close(0u32.into(), b"done");
                Err(())
            }
        });
        let (_, member) = first_success(attempts).await.ok()?;
        self.zone.lock().contact = Some(member.clone());
        Some(member)
    }

    /// Requests the zones from `node`, and returns true if that node is in the client's zone. A client
    /// without a zone adopts the node's zone.
    pub(super) async fn refresh_zone(
        &self,
        node: &NodeConnection,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        let address = node.address;
        let response = timeout_at(deadline, node.call(&RoutingRequest::Zones.into())).await;
        if let Some(reason) = certificate_rejection(&node.connection) {
            return Err(RequestError::from_dial(address, reason));
        }
        match response {
            Ok(Ok(Ok(Response::Zones(zones)))) => {
                let mut zone = self.zone.lock();
                zone.name = zone.name.take().or_else(|| zones.own.clone());
                let is_in_zone = zones.own == zone.name;
                zone.refresh(zones);
                Ok(is_in_zone)
            }
            Ok(Ok(Err(error @ RequestError::Response(_)))) => Err(error),
            _ => Err(ErrorResponse::unavailable(format!("{address} did not report its zone")).into()),
        }
    }

    fn zone_unreachable(&self) -> RequestError {
        let name = self.zone.lock().name.clone();
        let zone = name.map_or_else(|| "the client's zone".to_owned(), |name| format!("zone {name}"));
        let hint =
            "check the zones with `chinwag cluster status`, or use a consistency level that is not local";
        ErrorResponse::unavailable(format!("no node in {zone} is reachable")).with_hint(hint).into()
    }
}
