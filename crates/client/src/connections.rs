//! The connections of a client: to its contact, the first of the members it was given that answers, and to owners of keys, once
//! `route` knows the way. Refuses to judge answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::codec;
use chinwag_protocol::credential::{DialError, Role};
use chinwag_protocol::frame::Caller;
use chinwag_protocol::wire::{Request, Response};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::{SetupError, quic_config};
use crate::first::first;
use crate::machine::Whereabouts;
use crate::route::Routes;

/// How long a member gets to complete a handshake. The next one is tried long before.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// After no member could be reached, requests fail at once for this long instead of queueing behind new attempts.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// Where no member was reached last, and why.
type Unreachable = (SocketAddr, DialError);

#[derive(Debug)]
pub(crate) struct Connections {
    endpoint: quinn::Endpoint,
    config: parking_lot::Mutex<quinn::ClientConfig>,
    /// Those that it was given, or has found behind their names: one at least.
    addresses: parking_lot::Mutex<Vec<SocketAddr>>,
    /// Where both are had anew, if it was told.
    pub(crate) whereabouts: Option<Whereabouts>,
    contacts: Mutex<Contacts>,
    /// `None` if all requests go to the contact.
    owners: Option<parking_lot::Mutex<Owners>>,
}

#[derive(Debug, Default)]
struct Contacts {
    /// Index of the address in use, or to be tried next.
    next: usize,
    open: Option<Arc<Contact>>,
    /// When and why no member could be reached.
    failed: Option<(Instant, Unreachable)>,
}

impl Contacts {
    fn usable(&self) -> Option<Arc<Contact>> {
        self.open.clone().filter(|it| !it.caller.is_closed())
    }
}

/// The members that are asked for the keys they own.
#[derive(Debug, Default)]
struct Owners {
    routes: Routes,
    connected: BTreeMap<SocketAddr, Arc<Contact>>,
}

/// A member that is connected to.
#[derive(Debug)]
pub(crate) struct Contact {
    pub(crate) address: SocketAddr,
    pub(crate) connection: quinn::Connection,
    pub(crate) caller: Caller,
}

impl Connections {
    /// None yet, to members at `addresses`.
    pub(crate) fn new(
        endpoint: quinn::Endpoint,
        config: quinn::ClientConfig,
        addresses: &[SocketAddr],
        finds_owners: bool,
    ) -> Result<Self, SetupError> {
        if addresses.is_empty() {
            return Err(SetupError::NoAddress);
        }
        let owners = finds_owners.then(parking_lot::Mutex::default);
        Ok(Self {
            endpoint,
            config: config.into(),
            addresses: addresses.to_vec().into(),
            whereabouts: None,
            contacts: Mutex::default(),
            owners,
        })
    }

    /// How many members could be its contact.
    pub(crate) fn choices(&self) -> usize {
        self.addresses.lock().len()
    }

    /// Ends them; the members learn of it at once. Later requests open new ones.
    pub(crate) async fn close(&self) {
        let owners = self.owners.as_ref().map(|it| std::mem::take(&mut *it.lock()));
        let owners = owners.into_iter().flat_map(|it| it.connected.into_values());
        let contact = self.contacts.lock().await.open.take();
        for member in contact.into_iter().chain(owners) {
            member.connection.close(0u32.into(), b"done");
        }
        // A goodbye is sent by the connection's own task: whoever ends the runtime next would silence it, and the member would
        // hold the connection until it idles out.
        tokio::task::yield_now().await;
    }

    /// The open connection to the contact, or a new one to the next address that takes it.
    pub(crate) async fn contact(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Contact>, Unreachable> {
        match self.contacts.try_lock().ok().and_then(|it| it.usable()) {
            Some(contact) => Ok(contact),
            // This future is large, and every request would carry it.
            None => Box::pin(self.find_contact(deadline)).await,
        }
    }

    async fn find_contact(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Contact>, Unreachable> {
        // Whoever holds the lock is dialling.
        let mut contacts = match timeout_at(deadline, self.contacts.lock()).await {
            Ok(contacts) => contacts,
            Err(_elapsed) => return Err((self.addresses.lock()[0], silent())),
        };
        if let Some(contact) = contacts.usable() {
            return Ok(contact);
        }
        contacts.open = None;
        if contacts.failed.as_ref().is_none_or(|(when, _)| when.elapsed() > RECONNECT_PAUSE) {
            let known = self.addresses.lock().clone();
            let count = known.len();
            let addresses = (contacts.next..).take(count).map(|index| known[index % count]);
            let attempts = addresses.map(|address| self.clone().connect(address, deadline));
            let reached = first(attempts).await;
            if self.whereabouts.is_some() && !matches!(reached, Ok((0, _))) {
                tokio::spawn(self.clone().look_up());
            }
            match reached {
                Ok((place, (contact, driver))) => {
                    tokio::spawn(driver);
                    contacts.next = (contacts.next + place) % count;
                    contacts.open = Some(contact.clone());
                    contacts.failed = None;
                    return Ok(contact);
                }
                Err(failed) => contacts.failed = failed.map(|why| (Instant::now(), why)),
            }
        }
        Err(contacts.failed.clone().expect("a client tries at least one address").1)
    }

    /// Looks the members' names up again, as one of them did not answer.
    async fn look_up(self: Arc<Self>) {
        if let Some(whereabouts) = &self.whereabouts
            && let found = whereabouts.look_up().await
            && !found.is_empty()
        {
            *self.addresses.lock() = found;
        }
    }

    /// Uses `config` for all later handshakes.
    pub(crate) fn set_config(&self, config: quinn::ClientConfig) {
        *self.config.lock() = config;
    }

    /// With a new certificate if one can be minted, and else with the last: a pipe gives its secret once.
    fn config(&self) -> quinn::ClientConfig {
        let mut config = self.config.lock();
        if let Some(new) = self
            .whereabouts
            .as_ref()
            .filter(|it| it.secret.is_file())
            .and_then(|it| quic_config(&it.credential().ok()?).ok())
        {
            *config = new;
        }
        config.clone()
    }

    /// Gives up the connection that `failed` is on, unless another request has replaced it already.
    pub(crate) fn abandon(&self, failed: &Caller) {
        // Whoever holds the lock is replacing it.
        let Ok(mut contacts) = self.contacts.try_lock() else { return };
        if contacts.open.as_ref().is_some_and(|open| open.caller.is_same(failed)) {
            contacts.open = None;
            contacts.next += 1;
        }
    }

    /// The owners of `key` that are connected to, in the order in which they are to be asked. What is missing for the requests to
    /// come is seen to meanwhile, with so much patience.
    pub(crate) fn owners(
        self: &Arc<Self>,
        bucket: &Option<String>,
        key: &[u8],
        patience: Duration,
    ) -> Vec<Arc<Contact>> {
        let Some(owners) = &self.owners else { return Vec::new() };
        let mut owners = owners.lock();
        let Owners { routes, connected } = &mut *owners;
        let is_open = |it: &SocketAddr| connected.get(it).is_some_and(|it| !it.caller.is_closed());
        let route = routes.to(bucket, key, is_open, Instant::now());
        let ask: Vec<_> = route.ask.iter().filter_map(|it| connected.get(it).cloned()).collect();
        drop(owners);
        for address in route.connect {
            tokio::spawn(self.clone().connect_owner(address));
        }
        if route.learn {
            tokio::spawn(self.clone().learn_ring(bucket.clone(), ask.first().cloned(), patience));
        }
        ask
    }

    /// An owner did not serve: who owns what may have changed.
    pub(crate) fn doubt(&self) {
        if let Some(owners) = &self.owners {
            owners.lock().routes.doubt();
        }
    }

    /// Learns who owns the keys of a bucket, from this owner or else the contact. It connects to nobody for it: the client may have
    /// been closed.
    async fn learn_ring(
        self: Arc<Self>,
        bucket: Option<String>,
        owner: Option<Arc<Contact>>,
        patience: Duration,
    ) {
        let Some(owners) = &self.owners else { return };
        let member = match owner {
            None => self.contacts.lock().await.open.clone(),
            owner => owner,
        };
        let ask = async |request| {
            let answer = member.as_ref()?.caller.request(&request);
            codec::decode(&timeout(patience, answer).await.ok()?.ok()?).ok()
        };
        let ring = ask(Request::Ring { bucket: bucket.clone() }).await;
        let members = ask(Request::Members).await;
        let routes = &mut owners.lock().routes;
        match (ring, members) {
            (Some(Response::Ring(ring)), Some(Response::Members(members))) => {
                routes.learned(&bucket, ring, &members);
            }
            _ => routes.doubt(),
        }
    }

    /// Connects to an owner, unless it is the contact.
    async fn connect_owner(self: Arc<Self>, address: SocketAddr) {
        let Some(owners) = &self.owners else { return };
        let contact = self.contacts.lock().await.usable();
        let owner = match contact.filter(|it| it.address == address) {
            Some(contact) => contact,
            None => match self.clone().connect(address, Instant::now() + CONNECT_TIMEOUT).await {
                Ok((owner, driver)) => {
                    tokio::spawn(driver);
                    // A member learns of a stream with its first request, and only then says goodbye on it.
                    timeout(CONNECT_TIMEOUT, owner.caller.request(&Request::Ready)).await.ok();
                    owner
                }
                Err(_unreachable) => return,
            },
        };
        let Owners { routes, connected } = &mut *owners.lock();
        // A client that was closed meanwhile has forgotten whom it tried.
        if routes.is_tried(&address) {
            connected.retain(|_, it| !it.caller.is_closed());
            connected.insert(address, owner);
        }
    }

    /// Shakes hands with the member at `address`, and opens the stream for requests, whose future is to be spawned.
    async fn connect(
        self: Arc<Self>,
        address: SocketAddr,
        deadline: Instant,
    ) -> Result<(Arc<Contact>, impl Future<Output = ()> + Send + 'static), Unreachable> {
        let handshake = async {
            let connecting = self
                .endpoint
                .connect_with(self.config(), address, Role::Member.server_name())
                .map_err(|error| DialError::Failed(error.to_string()))?;
            let connection = connecting.await?;
            let (send, recv) = connection.open_bi().await?;
            let (caller, driver) = Caller::new(connection.clone(), send, recv, None);
            Ok((Arc::new(Contact { address, connection, caller }), driver))
        };
        match timeout_at(deadline.min(Instant::now() + CONNECT_TIMEOUT), handshake).await {
            Ok(connected) => connected.map_err(|reason| (address, reason)),
            Err(_elapsed) => Err((address, silent())),
        }
    }
}

/// Nobody said anything.
fn silent() -> DialError {
    DialError::Failed("no answer in time".to_owned())
}
