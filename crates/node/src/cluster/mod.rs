//! The other members: what this one believes of them, what became of them, and every request it makes of them. Refuses to
//! know what keys hold.
//!
//! Reading order: `view` is what is believed, kept by `gossip` (who is alive) and `chain` (who owns
//! what); `calls` are the requests, in the words of `wire`; `full` and
//! `time` are what members tell each other of their disks and clocks; `changes` is the log for whoever watches.

mod calls;
pub(crate) mod chain;
mod changes;
mod full;
pub(crate) mod gossip;
pub(crate) mod time;
pub(crate) mod view;
pub(crate) mod wire;

pub(crate) use calls::{AskError, Compared, Hearer, MEMBER_TIMEOUT};

use std::net::SocketAddr;
use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_merkle::TreeId;
use chinwag_storage::Store;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use crate::ambient::Ambient;
use crate::config::Config;
use crate::count::Counter;
use crate::transport::data::Links;
use chain::{Chain, Ledger};
use changes::Changes;
use full::FullMembers;
use gossip::GossipInput;
use time::Visitors;
use view::View;

/// This member among the others.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) me: NodeId,
    /// What became of the members.
    pub(crate) changes: Changes,
    /// A member came back: hints for it may be delivered.
    pub(crate) returned: Notify,
    /// The view is another: there may be partitions to fill or to hand over.
    pub(crate) changed: Notify,
    /// This member is none any more, and nothing depends on it.
    pub(crate) dismissed: CancellationToken,
    /// Requests made of other members; exchanges count as none.
    pub(crate) calls: Counter,
    config: Arc<Config>,
    ambient: Arc<Ambient>,
    /// Its own disk may be full, too, and what it knows of the others is noted there.
    store: Arc<Store>,
    links: Links,
    gossip: mpsc::Sender<GossipInput>,
    view: Mutex<Arc<View>>,
    chain: Chain,
    /// Connections that other members have opened to this one.
    visits: Counter,
    /// Other members whose disks are full.
    full: FullMembers,
    /// Where members have connected from that may know the time.
    visitors: Visitors,
    /// Where others are to be met, as far as this member has been told; `None` for a name without an address.
    seeds: Mutex<Vec<Option<SocketAddr>>>,
}

impl Cluster {
    /// A member that believes `view` and tells its membership machine what it hears through `gossip`.
    pub(crate) fn new(
        config: Arc<Config>,
        ambient: Arc<Ambient>,
        store: Arc<Store>,
        links: Links,
        gossip: mpsc::Sender<GossipInput>,
        view: View,
        ledger: Ledger,
    ) -> Self {
        let seeds =
            config.more_seeds.then_some(None).into_iter().chain(config.seeds.iter().copied().map(Some));
        Self {
            me: config.name.id(),
            seeds: Mutex::new(seeds.collect()),
            changes: Changes::new(ambient.draw(|rng| rng.random())),
            chain: Chain::new(ledger, config.name.id(), &store),
            changed: Notify::new(),
            dismissed: CancellationToken::new(),
            visits: Counter::default(),
            returned: Notify::new(),
            calls: Counter::default(),
            config,
            ambient,
            store,
            links,
            gossip,
            view: Mutex::new(Arc::new(view)),
            full: FullMembers::default(),
            visitors: Visitors::default(),
        }
    }

    /// The view as it is now; it does not change under the caller.
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.lock().clone()
    }

    /// Makes the next view from the present one, and wakes those that go by it.
    fn update_view(&self, next: impl FnOnce(&View) -> View) -> Arc<View> {
        let mut view = self.view.lock();
        *view = Arc::new(next(&view));
        self.changed.notify_one();
        self.chain.wake();
        view.clone()
    }

    /// The seeds so far but this member's own address.
    fn other_seeds(&self) -> Vec<Option<SocketAddr>> {
        let own = self.view().address(self.me);
        self.seeds.lock().iter().copied().filter(|seed| *seed != own).collect()
    }

    /// Whether this member has tried in vain for a while to connect to another. It goes on trying.
    pub(crate) fn is_in_doubt(&self, view: &View, member: NodeId) -> bool {
        member != self.me && view.address(member).is_some_and(|address| self.links.is_in_doubt(address))
    }

    /// Where to ask a member for its vote. Whether it can be connected to is known sooner than whether gossip takes it for alive.
    pub(crate) fn way_to(&self, view: &View, member: NodeId) -> Option<SocketAddr> {
        view.address(member)
            .filter(|_| view.configuration.is_present(member) && !self.is_in_doubt(view, member))
    }

    /// The owners of `tree` that can be reached, those first that are likely to answer.
    pub(crate) fn owners_to_ask(&self, view: &View, tree: TreeId) -> Vec<NodeId> {
        let mut owners = view.reachable_owners(tree);
        owners.sort_by_key(|&it| self.is_in_doubt(view, it));
        owners
    }
}
