//! Whom to ask for a key: what a client has learned of who owns what, and where it has tried to connect. Refuses to connect or
//! to ask: it is told what is open and what time it is, and says what is to be done.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_membership::{KeySpace, Partitioner, Partitions};
use chinwag_protocol::wire::{MemberInfo, RingInfo};
use tokio::time::Instant;

/// The ring is learned anew once it is older than this, and an address is not tried again sooner.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The same for the ring once an owner did not serve.
const STALE_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// What a client knows of the way to the owners of its keys.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    /// By bucket.
    rings: BTreeMap<Option<String>, CachedRing>,
    /// When it was last tried to connect to an address.
    connect_attempts: BTreeMap<SocketAddr, Instant>,
}

/// The ring of a bucket.
#[derive(Debug, Default)]
struct CachedRing {
    ring: Option<RoutingRing>,
    /// When the cluster was last asked for it.
    requested_at: Option<Instant>,
    /// An owner did not serve since.
    may_be_stale: bool,
}

/// What is to be done about a key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// Owners to ask, the first one first. If there are none, or none serves, any member will do.
    pub(crate) targets: Vec<SocketAddr>,
    /// Owners to connect to, for the requests to come.
    pub(crate) connect: Vec<SocketAddr>,
    /// Whether the ring is to be learned.
    pub(crate) refresh_ring: bool,
}

impl RoutingTable {
    /// The way to the owners of `key`. What it says is to be done counts as tried.
    pub(crate) fn route(
        &mut self,
        bucket: &Option<String>,
        key: &[u8],
        is_open: impl Fn(&SocketAddr) -> bool,
        now: Instant,
    ) -> Route {
        let Some(cached) = self.rings.get_mut(bucket) else {
            // Who asks only once needs no ring.
            self.rings.insert(bucket.clone(), CachedRing::default());
            return Route::default();
        };
        let refresh_ring = cached.needs_refresh(now);
        if refresh_ring {
            (cached.requested_at, cached.may_be_stale) = (Some(now), false);
            self.connect_attempts.retain(|_, attempted_at| is_recent(*attempted_at, now));
        }
        let replicas = cached.ring.as_ref().map(|ring| ring.replicas(key)).unwrap_or_default();
        // A register's operation can be repeated at another owner, so all are kept at hand.
        let wants_all = cached.ring.as_ref().is_some_and(|ring| ring.has_registers);
        let closed = replicas
            .iter()
            .take_while(|address| wants_all || !is_open(address))
            .filter(|address| !is_open(address));
        let may_try = |address: &&SocketAddr| {
            !self.connect_attempts.get(address).is_some_and(|&attempted_at| is_recent(attempted_at, now))
        };
        let connect: Vec<_> = closed.filter(may_try).copied().collect();
        self.connect_attempts.extend(connect.iter().map(|&address| (address, now)));
        Route { targets: replicas.into_iter().filter(is_open).collect(), connect, refresh_ring }
    }

    /// Takes in what the cluster says of a bucket.
    pub(crate) fn set_ring(&mut self, bucket: &Option<String>, ring: RingInfo, members: &[MemberInfo]) {
        if let Some(cached) = self.rings.get_mut(bucket) {
            cached.ring = RoutingRing::new(ring, members);
        }
    }

    /// An owner did not serve: perhaps it is none any more, or is somewhere else.
    pub(crate) fn mark_stale(&mut self) {
        for cached in self.rings.values_mut() {
            cached.may_be_stale = true;
        }
    }

    /// Whether a connection to `address` was to be made lately.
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

/// Who owns the keys of a bucket, and where they are.
#[derive(Debug)]
struct RoutingRing {
    key_space: KeySpace,
    partitioner: Partitioner,
    partitions: Partitions,
    /// For each partition its preference list, as indices into `addresses`.
    preference_lists: Vec<Vec<u16>>,
    addresses: Vec<Option<SocketAddr>>,
    has_registers: bool,
}

impl RoutingRing {
    /// `None` if it is none that this build knows to read, or leads to nobody better than the contact: where all members own
    /// all keys, requests had better keep together. For registers those of all clients do, at the owners of one partition.
    fn new(mut ring: RingInfo, members: &[MemberInfo]) -> Option<Self> {
        if ring.owners.iter().all(|owners| owners.len() == ring.members.len()) {
            if !ring.has_registers {
                return None;
            }
            ring.owners.truncate(1);
        }
        let addresses: BTreeMap<_, _> = members.iter().map(|member| (&member.name, member.address)).collect();
        Some(Self {
            key_space: if ring.integer_keys { KeySpace::Integers } else { KeySpace::Bytes },
            partitioner: ring.partitioner.parse().ok()?,
            partitions: Partitions::new(u32::try_from(ring.owners.len()).ok()?).ok()?,
            preference_lists: ring.owners,
            has_registers: ring.has_registers,
            addresses: ring.members.iter().map(|name| addresses.get(name).copied()).collect(),
        })
    }

    /// In preference order; none of a key that members will refuse.
    fn replicas(&self, key: &[u8]) -> Vec<SocketAddr> {
        let Ok(key) = self.key_space.parse(key) else { return Vec::new() };
        let partition = self.partitions.of(self.partitioner.position(&key));
        let address = |&index: &u16| self.addresses.get(usize::from(index)).copied().flatten();
        self.preference_lists[usize::from(partition.0)].iter().filter_map(address).collect()
    }
}

#[cfg(test)]
mod tests {
    use chinwag_protocol::wire::MemberState;

    use super::*;

    /// Where the member of this number is.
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
            refuses_writes: None,
        };
        (0..count).map(member).collect()
    }

    /// Four members with a quarter of the integers each, as in the preset of that name.
    fn four_nodes(n: u16) -> RingInfo {
        RingInfo {
            has_registers: false,
            partitioner: "byte-ordered".to_owned(),
            n: n.try_into().unwrap(),
            integer_keys: true,
            members: members(4).into_iter().map(|it| it.name).collect(),
            owners: (0..4).map(|first| (0..n).map(|next| (first + next) % 4).collect()).collect(),
        }
    }

    /// What is learned of the bucket `default`, just now.
    fn table_with_ring(ring: RingInfo, now: Instant) -> RoutingTable {
        let mut routes = RoutingTable::default();
        assert_eq!(routes.route(&None, b"0", |_| true, now), Route::default(), "one request needs no ring");
        assert_eq!(
            routes.route(&None, b"0", |_| true, now),
            Route { refresh_ring: true, ..Route::default() }
        );
        routes.set_ring(&None, ring, &members(4));
        routes
    }

    fn route_to(nodes: &[u16]) -> Route {
        Route { targets: nodes.iter().copied().map(address_of).collect(), ..Route::default() }
    }

    #[test]
    fn replicas_are_tried_in_preference_order() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(3), now);
        for (key, replicas) in [("0", [0, 1, 2]), ("63", [0, 1, 2]), ("64", [1, 2, 3]), ("255", [3, 0, 1])] {
            assert_eq!(routes.route(&None, key.as_bytes(), |_| true, now), route_to(&replicas), "{key}");
        }
        for key in ["256", "x", ""] {
            let route = routes.route(&None, key.as_bytes(), |_| true, now);
            assert_eq!(route, Route::default(), "any member says what is wrong with {key:?}");
        }
    }

    #[test]
    fn byte_keys_are_partitioned_as_on_the_nodes() {
        let now = Instant::now();
        let ring = RingInfo { partitioner: "md5".to_owned(), integer_keys: false, ..four_nodes(1) };
        let mut routes = table_with_ring(ring, now);
        // Their digests begin with 0c, 4a, 92 and e1.
        for (key, owner) in [("a", 0), ("c", 1), ("b", 2), ("e", 3)] {
            assert_eq!(routes.route(&None, key.as_bytes(), |_| true, now), route_to(&[owner]), "{key}");
        }
    }

    #[test]
    fn unreachable_replicas_are_skipped_and_retried_periodically() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(3), now);
        let is_open = |address: &SocketAddr| *address == address_of(2);
        let route = routes.route(&None, b"0", is_open, now);
        assert_eq!(route, Route { connect: vec![address_of(0), address_of(1)], ..route_to(&[2]) });
        assert_eq!(routes.route(&None, b"1", is_open, now), route_to(&[2]), "they are being tried");
        assert_eq!(
            routes.route(&None, b"64", |_| false, now),
            Route { connect: vec![address_of(2), address_of(3)], ..route_to(&[]) }
        );
        let route = routes.route(&None, b"1", is_open, now + REFRESH_INTERVAL);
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
            routes.route(&None, b"0", |_| true, later),
            Route { refresh_ring: true, ..route_to(&[0]) }
        );
        assert_eq!(routes.route(&None, b"0", |_| true, later), route_to(&[0]), "it is being learned");
        let rotated = RingInfo { owners: vec![vec![3], vec![0], vec![1], vec![2]], ..four_nodes(1) };
        routes.set_ring(&None, rotated, &members(4));
        assert_eq!(routes.route(&None, b"0", |_| true, later), route_to(&[3]));
    }

    #[test]
    fn stale_ring_is_refreshed_sooner_but_not_on_every_request() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(1), now);
        routes.mark_stale();
        assert_eq!(routes.route(&None, b"0", |_| true, now), route_to(&[0]));
        let soon = now + STALE_REFRESH_INTERVAL;
        assert_eq!(routes.route(&None, b"0", |_| true, soon), Route { refresh_ring: true, ..route_to(&[0]) });
        assert_eq!(routes.route(&None, b"0", |_| true, soon + STALE_REFRESH_INTERVAL), route_to(&[0]));
    }

    #[test]
    fn each_bucket_has_its_own_ring() {
        let now = Instant::now();
        let mut routes = table_with_ring(four_nodes(3), now);
        let carts = Some("carts".to_owned());
        assert_eq!(routes.route(&carts, b"0", |_| true, now), Route::default());
        assert_eq!(
            routes.route(&carts, b"0", |_| true, now),
            Route { refresh_ring: true, ..Route::default() }
        );
        routes.set_ring(&carts, four_nodes(1), &members(4));
        assert_eq!(routes.route(&carts, b"0", |_| true, now), route_to(&[0]));
        assert_eq!(routes.route(&None, b"0", |_| true, now), route_to(&[0, 1, 2]));
    }

    #[test]
    fn full_replication_uses_the_contact_node() {
        let now = Instant::now();
        assert_eq!(table_with_ring(four_nodes(4), now).route(&None, b"0", |_| true, now), Route::default());
    }

    #[test]
    fn malformed_ring_is_ignored() {
        let now = Instant::now();
        for ring in [
            RingInfo { partitioner: "sha3".to_owned(), ..four_nodes(3) },
            RingInfo { owners: vec![vec![0]; 3], ..four_nodes(3) },
            RingInfo { owners: vec![vec![9]; 4], ..four_nodes(3) },
        ] {
            assert_eq!(table_with_ring(ring, now).route(&None, b"0", |_| true, now), Route::default());
        }
    }
}
