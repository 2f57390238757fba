//! Token-aware routing: the rings that a client has cached, and the addresses that it has tried to connect
//! to. The routing table does no I/O. The caller passes in the time and the open connections, and carries out
//! the returned `Route`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_membership::{KeySpace, PartitionId, Partitioner, Partitions};
use chinwag_protocol::wire::{MemberInfo, RingInfo};
use tokio::time::Instant;

/// How long a cached ring is used before it is refreshed, and the minimum time between connection attempts to
/// one address.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The ring's refresh interval after a replica failed to serve a request.
const STALE_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long register operations wait for a bucket's first ring, and for the first connection to a replica.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(100);

/// How long requests with a chosen [`Routing`] wait for the first ring, and for the first connection to a replica.
const CHOSEN_ROUTE_TIMEOUT: Duration = Duration::from_secs(1);

/// The node to which a client sends the gets and puts of a key. See [`Client::set_routing`](crate::Client::set_routing).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Routing {
    /// The first replica, with a preference for the client's zone, once the client has learned the ring. If every node
    /// has every key, requests go to the contact node, where they can be batched. Requests avoid a slow node in both
    /// cases. This is the default.
    #[default]
    Automatic,
    /// The first reachable replica in the key's preference list, from the first request on. Clients that all choose
    /// this routing see each other's writes even at level `one`, until that replica fails or the ring changes.
    FirstReplica,
    /// A random connected replica that is not slow, which spreads the requests for a popular key.
    RandomReplica,
}

/// A client's routing table, which maps keys to the addresses of their replicas.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    pub(crate) routing: Routing,
    /// The cached ring of each bucket.
    rings: BTreeMap<Option<String>, CachedRing>,
    /// The time of the last connection attempt to each address.
    connect_attempts: BTreeMap<SocketAddr, Instant>,
    /// For each replica, the time until which requests may wait for the first connection to it.
    awaited_until: BTreeMap<SocketAddr, Instant>,
    /// The nodes that did not respond to their last probe in time.
    slow: BTreeSet<SocketAddr>,
}

/// The cached ring of one bucket.
#[derive(Debug, Default)]
struct CachedRing {
    ring: Option<RoutingRing>,
    /// When the ring was last requested from the cluster.
    requested_at: Option<Instant>,
    /// Whether a replica has failed to serve a request since then.
    may_be_stale: bool,
    /// The time until which requests may wait for the first ring.
    awaited_until: Option<Instant>,
}

/// The data that a request is about.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RouteTo<'a> {
    Key(&'a [u8]),
    /// A whole partition. Such requests are expensive, so they are spread over the nodes even if every node
    /// has all partitions.
    Partition(PartitionId),
}

/// The routing decision for one request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// The connected replicas, in the order in which to try them. If none of them serves the request, any
    /// node can.
    pub(crate) targets: Vec<SocketAddr>,
    /// The replicas to connect to, for later requests.
    pub(crate) connect: Vec<SocketAddr>,
    /// Whether to refresh the ring.
    pub(crate) refresh_ring: bool,
    /// Set if the key's first replica is expected to be known and connected by this time, but is not yet.
    pub(crate) incomplete_until: Option<Instant>,
}

impl RoutingTable {
    /// Routes a request. The connection attempts and the refresh that the result asks for are
    /// recorded as started. The replicas in `nearby` are preferred and slow ones are avoided, except for registers, whose
    /// clients should all use the same coordinator.
    pub(crate) fn route(
        &mut self,
        bucket: &Option<String>,
        to: RouteTo<'_>,
        nearby: &[SocketAddr],
        is_open: impl Fn(&SocketAddr) -> bool,
        now: Instant,
    ) -> Route {
        let is_chosen = self.routing != Routing::Automatic;
        let discovery_timeout = self.discovery_timeout();
        let Some(cached) = self.rings.get_mut(bucket) else {
            // A client that sends only one request does not need the ring.
            self.rings.insert(bucket.clone(), CachedRing::default());
            return Route::default();
        };
        let refresh_ring = cached.needs_refresh(now);
        if refresh_ring {
            (cached.requested_at, cached.may_be_stale) = (Some(now), false);
            self.connect_attempts.retain(|_, attempted_at| is_recent(*attempted_at, now));
        }
        let mut replicas = match (&cached.ring, to) {
            (Some(ring), RouteTo::Key(key))
                if is_chosen || !self.slow.is_empty() || ring.benefits_from_routing(nearby) =>
            {
                ring.replicas_of_key(key)
            }
            (Some(ring), RouteTo::Partition(partition)) => ring.replicas(partition),
            (Some(_) | None, _) => Vec::new(),
        };
        let has_registers = cached.ring.as_ref().is_some_and(|ring| ring.has_registers);
        let is_responsive = |address: &SocketAddr| !self.slow.contains(address);
        if !has_registers && self.routing != Routing::FirstReplica && replicas.iter().any(is_responsive) {
            replicas.retain(is_responsive);
        }
        // All clients of a register, or of a chosen routing, must turn to the same next replica after a failure.
        let wants_all = is_chosen || has_registers;
        if !wants_all {
            replicas.sort_by_key(|address| !nearby.contains(address));
            if replicas.iter().any(|address| nearby.contains(address) && is_open(address)) {
                replicas.retain(|address| nearby.contains(address));
            }
        }
        let closed = replicas
            .iter()
            .take_while(|address| wants_all || !is_open(address))
            .filter(|address| !is_open(address));
        let may_try = |address: &&SocketAddr| {
            !self.connect_attempts.get(address).is_some_and(|&attempted_at| is_recent(attempted_at, now))
        };
        let connect: Vec<_> = closed.filter(may_try).copied().collect();
        for &address in &connect {
            self.connect_attempts.insert(address, now);
            self.awaited_until.entry(address).or_insert(now + discovery_timeout);
        }
        let awaited_until = match replicas.first() {
            Some(first) if wants_all && !is_open(first) => self.awaited_until.get(first).copied(),
            _ => cached.awaited_until,
        };
        Route {
            targets: replicas.into_iter().filter(is_open).collect(),
            connect,
            refresh_ring,
            incomplete_until: awaited_until.filter(|&until| now < until),
        }
    }

    fn discovery_timeout(&self) -> Duration {
        if self.routing == Routing::Automatic { DISCOVERY_TIMEOUT } else { CHOSEN_ROUTE_TIMEOUT }
    }

    /// Returns true if the ring of `bucket` has been requested.
    pub(crate) fn has_requested_ring(&self, bucket: &Option<String>) -> bool {
        self.rings.get(bucket).is_some_and(|cached| cached.requested_at.is_some())
    }

    /// Announces the first request on `bucket` that waits for its route, so that its route already asks for the ring.
    pub(crate) fn await_ring(&mut self, bucket: &Option<String>, now: Instant) {
        let deadline = now + self.discovery_timeout();
        let cached = self.rings.entry(bucket.clone()).or_default();
        if cached.requested_at.is_none() {
            cached.awaited_until = Some(deadline);
        }
    }

    /// Caches the ring that the cluster returned for a bucket.
    pub(crate) fn set_ring(&mut self, bucket: &Option<String>, ring: RingInfo, members: &[MemberInfo]) {
        if let Some(cached) = self.rings.get_mut(bucket) {
            cached.ring = RoutingRing::new(ring, members);
            cached.awaited_until = None;
        }
        self.awaited_until.retain(|address, _| members.iter().any(|member| member.address == *address));
    }

    /// Marks all rings as possibly stale. A replica that failed to serve a request may have lost the
    /// partition or changed its address.
    pub(crate) fn mark_stale(&mut self) {
        for cached in self.rings.values_mut() {
            cached.may_be_stale = true;
        }
    }

    /// Records the result of a probe of the node at `address`.
    pub(crate) fn set_slow(&mut self, address: SocketAddr, is_slow: bool) {
        if is_slow {
            self.slow.insert(address);
        } else {
            self.slow.remove(&address);
        }
    }

    /// Returns true if a recent route asked for a connection to `address`.
    pub(crate) fn was_attempted(&self, address: &SocketAddr) -> bool {
        self.connect_attempts.contains_key(address)
    }
}

impl CachedRing {
    fn needs_refresh(&self, now: Instant) -> bool {
        let interval = if self.may_be_stale { STALE_REFRESH_INTERVAL } else { REFRESH_INTERVAL };
        self.requested_at.is_none_or(|requested_at| now.duration_since(requested_at) >= interval)
    }
}

fn is_recent(attempted_at: Instant, now: Instant) -> bool {
    now.duration_since(attempted_at) < REFRESH_INTERVAL
}

/// The preference lists of one bucket, and the addresses of the nodes in them.
#[derive(Debug)]
struct RoutingRing {
    key_space: KeySpace,
    partitioner: Partitioner,
    partitions: Partitions,
    /// The preference list of each partition, as indices into `addresses`.
    preference_lists: Vec<Vec<u16>>,
    addresses: Vec<Option<SocketAddr>>,
    has_registers: bool,
    /// Whether every node replicates every key.
    is_fully_replicated: bool,
}

impl RoutingRing {
    /// Returns `None` if this build cannot interpret the ring. If every node replicates every register, all
    /// clients use the preference list of one partition, so that their requests meet on the same node.
    fn new(mut ring: RingInfo, members: &[MemberInfo]) -> Option<Self> {
        let is_fully_replicated = ring.owners.iter().all(|owners| owners.len() == ring.members.len());
        if is_fully_replicated && ring.kind.has_registers() {
            ring.owners.truncate(1);
        }
        let addresses: BTreeMap<_, _> = members.iter().map(|member| (&member.name, member.address)).collect();
        Some(Self {
            key_space: if ring.integer_keys { KeySpace::Integers } else { KeySpace::Bytes },
            partitioner: ring.partitioner.parse().ok()?,
            partitions: Partitions::new(u32::try_from(ring.owners.len()).ok()?).ok()?,
            preference_lists: ring.owners,
            has_registers: ring.kind.has_registers(),
            is_fully_replicated,
            addresses: ring.members.iter().map(|name| addresses.get(name).copied()).collect(),
        })
    }

    /// Returns false if all nodes are equally good coordinators. Requests are then best batched on the contact
    /// connection.
    fn benefits_from_routing(&self, nearby: &[SocketAddr]) -> bool {
        !self.is_fully_replicated || self.has_registers || (1..self.addresses.len()).contains(&nearby.len())
    }

    /// Returns the replicas of `key` in preference order, or none if the key is invalid.
    fn replicas_of_key(&self, key: &[u8]) -> Vec<SocketAddr> {
        let Ok(key) = self.key_space.parse(key) else { return Vec::new() };
        self.replicas(self.partitions.of(self.partitioner.position(&key)))
    }

    fn replicas(&self, partition: PartitionId) -> Vec<SocketAddr> {
        let address = |&index: &u16| self.addresses.get(usize::from(index)).copied().flatten();
        self.preference_lists
            .get(usize::from(partition.0))
            .into_iter()
            .flatten()
            .filter_map(address)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use chinwag_protocol::admin::BucketKind;
    use chinwag_protocol::wire::MemberState;

    use super::*;

    fn address_of(number: u16) -> SocketAddr {
        ([10, 0, 0, 1], number).into()
    }

    fn members(count: u16) -> Vec<MemberInfo> {
        let member = |number| MemberInfo {
            name: format!("m{number}"),
            address: address_of(number),
            state: MemberState::Alive,
            incarnation: 0,
            generation: 0,
            rejects_writes: None,
        };
        (0..count).map(member).collect()
    }

    /// Returns a ring of four nodes that each own a quarter of the integer keys, as in the four-node preset.
    fn four_nodes(n: u16) -> RingInfo {
        RingInfo {
            kind: BucketKind::Siblings,
            partitioner: "byte-ordered".to_owned(),
            n: n.try_into().unwrap(),
            integer_keys: true,
            members: members(4).into_iter().map(|it| it.name).collect(),
            owners: (0..4).map(|first| (0..n).map(|next| (first + next) % 4).collect()).collect(),
        }
    }

    /// Returns a routing table that has just cached `ring` for the bucket `default`.
    fn table_with_ring(ring: RingInfo, now: Instant) -> RoutingTable {
        let mut routes = RoutingTable::default();
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, now),
            Route::default(),
            "one request needs no ring"
        );
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, now),
            Route { refresh_ring: true, ..Route::default() }
        );
        routes.set_ring(&None, ring, &members(4));
        routes
    }

    fn route_to(nodes: &[u16]) -> Route {
        Route { targets: nodes.iter().copied().map(address_of).collect(), ..Route::default() }
    }

    #[test]
    fn partitions_are_spread_over_the_nodes_even_if_each_node_has_all() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(4), now);
        let mut route = |to| routes.route(&None, to, &[], |_| true, now);
        assert_eq!(route(RouteTo::Key(b"64")), Route::default());
        assert_eq!(route(RouteTo::Partition(PartitionId(1))), route_to(&[1, 2, 3, 0]));
        assert_eq!(route(RouteTo::Partition(PartitionId(4))), Route::default());
    }

    #[test]
    fn replicas_are_tried_in_preference_order() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(3), now);
        for (key, replicas) in [("0", [0, 1, 2]), ("63", [0, 1, 2]), ("64", [1, 2, 3]), ("255", [3, 0, 1])] {
            assert_eq!(
                routes.route(&None, RouteTo::Key(key.as_bytes()), &[], |_| true, now),
                route_to(&replicas),
                "{key}"
            );
        }
        for key in ["256", "x", ""] {
            let route = routes.route(&None, RouteTo::Key(key.as_bytes()), &[], |_| true, now);
            assert_eq!(route, Route::default(), "any member says what is wrong with {key:?}");
        }
    }

    #[test]
    fn byte_keys_are_partitioned_as_on_the_nodes() {
        let now = Instant::now();
        let ring = RingInfo { partitioner: "md5".to_owned(), integer_keys: false, ..four_nodes(1) };
        let mut routes = table_with_ring(ring, now);
        // The MD5 digests of these keys begin with 0c, 4a, 92 and e1.
        for (key, owner) in [("a", 0), ("c", 1), ("b", 2), ("e", 3)] {
            assert_eq!(
                routes.route(&None, RouteTo::Key(key.as_bytes()), &[], |_| true, now),
                route_to(&[owner]),
                "{key}"
            );
        }
    }

    #[test]
    fn unreachable_replicas_are_skipped_and_retried_periodically() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(3), now);
        let is_open = |address: &SocketAddr| *address == address_of(2);
        let route = routes.route(&None, RouteTo::Key(b"0"), &[], is_open, now);
        assert_eq!(route, Route { connect: vec![address_of(0), address_of(1)], ..route_to(&[2]) });
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"1"), &[], is_open, now),
            route_to(&[2]),
            "they are being tried"
        );
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"64"), &[], |_| false, now),
            Route { connect: vec![address_of(2), address_of(3)], ..route_to(&[]) }
        );
        let route = routes.route(&None, RouteTo::Key(b"1"), &[], is_open, now + REFRESH_INTERVAL);
        assert_eq!(
            route,
            Route { connect: vec![address_of(0), address_of(1)], refresh_ring: true, ..route_to(&[2]) }
        );
    }

    #[test]
    fn old_ring_is_used_until_refresh_completes() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(1), now);
        let later = now + REFRESH_INTERVAL;
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, later),
            Route { refresh_ring: true, ..route_to(&[0]) }
        );
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, later),
            route_to(&[0]),
            "it is being learned"
        );
        let rotated = RingInfo { owners: vec![vec![3], vec![0], vec![1], vec![2]], ..four_nodes(1) };
        routes.set_ring(&None, rotated, &members(4));
        assert_eq!(routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, later), route_to(&[3]));
    }

    #[test]
    fn stale_ring_is_refreshed_sooner_but_not_on_every_request() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(1), now);
        routes.mark_stale();
        assert_eq!(routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, now), route_to(&[0]));
        let soon = now + STALE_REFRESH_INTERVAL;
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, soon),
            Route { refresh_ring: true, ..route_to(&[0]) }
        );
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, soon + STALE_REFRESH_INTERVAL),
            route_to(&[0])
        );
    }

    #[test]
    fn each_bucket_has_its_own_ring() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(3), now);
        let carts = Some("carts".to_owned());
        assert_eq!(routes.route(&carts, RouteTo::Key(b"0"), &[], |_| true, now), Route::default());
        assert_eq!(
            routes.route(&carts, RouteTo::Key(b"0"), &[], |_| true, now),
            Route { refresh_ring: true, ..Route::default() }
        );
        routes.set_ring(&carts, four_nodes(1), &members(4));
        assert_eq!(routes.route(&carts, RouteTo::Key(b"0"), &[], |_| true, now), route_to(&[0]));
        assert_eq!(routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, now), route_to(&[0, 1, 2]));
    }

    #[test]
    fn register_operations_wait_once_for_the_ring_and_for_the_first_replica() {
        let now = Instant::now();
        let deadline = now + DISCOVERY_TIMEOUT;
        let mut routes = RoutingTable::default();
        routes.await_ring(&None, now);
        let first = routes.route(&None, RouteTo::Key(b"0"), &[], |_| false, now);
        assert_eq!(first, Route { refresh_ring: true, incomplete_until: Some(deadline), ..Route::default() });
        assert_eq!(routes.route(&None, RouteTo::Key(b"0"), &[], |_| false, deadline), Route::default());

        routes.set_ring(&None, RingInfo { kind: BucketKind::Register, ..four_nodes(3) }, &members(4));
        let all_but_first = |address: &SocketAddr| *address != address_of(0);
        assert_eq!(
            routes.route(&None, RouteTo::Key(b"0"), &[], all_but_first, now).incomplete_until,
            Some(deadline)
        );
        assert_eq!(routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, now), route_to(&[0, 1, 2]));
        assert_eq!(routes.route(&None, RouteTo::Key(b"0"), &[], all_but_first, deadline), route_to(&[1, 2]));
        let retry = routes.route(&None, RouteTo::Key(b"0"), &[], all_but_first, now + REFRESH_INTERVAL);
        assert_eq!((retry.connect, retry.incomplete_until), (vec![address_of(0)], None));
    }

    #[test]
    fn full_replication_uses_the_contact_node() {
        let now = Instant::now();
        assert_eq!(
            table_with_ring(four_nodes(4), now).route(&None, RouteTo::Key(b"0"), &[], |_| true, now),
            Route::default()
        );
    }

    #[test]
    fn nearby_replicas_are_used_while_one_is_connected() {
        let now = Instant::now();
        let nearby = [address_of(2)];
        for n in [3, 4] {
            let mut routes = table_with_ring(four_nodes(n), now);
            assert_eq!(routes.route(&None, RouteTo::Key(b"0"), &nearby, |_| true, now), route_to(&[2]));
            let route = routes.route(&None, RouteTo::Key(b"0"), &nearby, |address| address.port() < 2, now);
            assert_eq!(route, Route { connect: nearby.into(), ..route_to(&[0, 1]) });
        }
    }

    #[test]
    fn slow_replicas_are_avoided_unless_all_are_slow_or_all_clients_must_agree() {
        let now = Instant::now();
        let route = |routing, has_registers, slow: &[u16]| {
            let kind = if has_registers { BucketKind::Register } else { BucketKind::Siblings };
            let mut routes = table_with_ring(RingInfo { kind, ..four_nodes(3) }, now);
            routes.routing = routing;
            slow.iter().for_each(|&node| routes.set_slow(address_of(node), true));
            routes.route(&None, RouteTo::Key(b"0"), &[], |_| true, now)
        };
        assert_eq!(route(Routing::Automatic, false, &[0]), route_to(&[1, 2]));
        assert_eq!(route(Routing::Automatic, false, &[0, 1, 2]), route_to(&[0, 1, 2]));
        assert_eq!(route(Routing::Automatic, true, &[0]), route_to(&[0, 1, 2]));
        assert_eq!(route(Routing::FirstReplica, false, &[0]), route_to(&[0, 1, 2]));
    }

    #[test]
    fn malformed_ring_is_ignored() {
        let now = Instant::now();
        for ring in [
            RingInfo { partitioner: "sha3".to_owned(), ..four_nodes(3) },
            RingInfo { owners: vec![vec![0]; 3], ..four_nodes(3) },
            RingInfo { owners: vec![vec![9]; 4], ..four_nodes(3) },
        ] {
            assert_eq!(
                table_with_ring(ring, now).route(&None, RouteTo::Key(b"0"), &[], |_| true, now),
                Route::default()
            );
        }
    }
}
