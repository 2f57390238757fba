//! Whom to ask for a key: what a client has learned of who owns what, and where it has tried to connect. Refuses to connect or
//! to ask: it is told what is open and what time it is, and says what is to be done.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_membership::{KeySpace, Partitioner, Partitions};
use chinwag_protocol::wire::{MemberInfo, RingInfo};
use tokio::time::Instant;

/// The ring is learned anew once it is older than this, and an address is not tried again sooner.
const FRESH: Duration = Duration::from_secs(10);
/// The same for the ring once an owner did not serve.
const FRESH_IN_DOUBT: Duration = Duration::from_secs(1);

/// What a client knows of the way to the owners of its keys.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// By bucket.
    rings: BTreeMap<Option<String>, Learned>,
    /// When it was last tried to connect to an address.
    tried: BTreeMap<SocketAddr, Instant>,
}

/// The ring of a bucket.
#[derive(Debug, Default)]
struct Learned {
    ring: Option<Ring>,
    /// When the cluster was last asked for it.
    asked: Option<Instant>,
    /// An owner did not serve since.
    is_in_doubt: bool,
}

/// What is to be done about a key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// Owners to ask, the first one first. If there are none, or none serves, any member will do.
    pub(crate) ask: Vec<SocketAddr>,
    /// Owners to connect to, for the requests to come.
    pub(crate) connect: Vec<SocketAddr>,
    /// Whether the ring is to be learned.
    pub(crate) learn: bool,
}

impl Routes {
    /// The way to the owners of `key`. What it says is to be done counts as tried.
    pub(crate) fn to(
        &mut self,
        bucket: &Option<String>,
        key: &[u8],
        is_open: impl Fn(&SocketAddr) -> bool,
        now: Instant,
    ) -> Route {
        let Some(learned) = self.rings.get_mut(bucket) else {
            // Who asks only once needs no ring.
            self.rings.insert(bucket.clone(), Learned::default());
            return Route::default();
        };
        let learn = learned.is_due(now);
        if learn {
            (learned.asked, learned.is_in_doubt) = (Some(now), false);
            self.tried.retain(|_, tried| is_fresh(*tried, now));
        }
        let owners = learned.ring.as_ref().map(|ring| ring.owners(key)).unwrap_or_default();
        // A register's operation can be repeated at another owner, so all are kept at hand.
        let wants_all = learned.ring.as_ref().is_some_and(|ring| ring.has_registers);
        let closed = owners.iter().take_while(|it| wants_all || !is_open(it)).filter(|it| !is_open(it));
        let may_try = |it: &&SocketAddr| !self.tried.get(it).is_some_and(|&tried| is_fresh(tried, now));
        let connect: Vec<_> = closed.filter(may_try).copied().collect();
        self.tried.extend(connect.iter().map(|&address| (address, now)));
        Route { ask: owners.into_iter().filter(is_open).collect(), connect, learn }
    }

    /// Takes in what the cluster says of a bucket.
    pub(crate) fn learned(&mut self, bucket: &Option<String>, ring: RingInfo, members: &[MemberInfo]) {
        if let Some(learned) = self.rings.get_mut(bucket) {
            learned.ring = Ring::new(ring, members);
        }
    }

    /// An owner did not serve: perhaps it is none any more, or is somewhere else.
    pub(crate) fn doubt(&mut self) {
        for learned in self.rings.values_mut() {
            learned.is_in_doubt = true;
        }
    }

    /// Whether a connection to `address` was to be made lately.
    pub(crate) fn is_tried(&self, address: &SocketAddr) -> bool {
        self.tried.contains_key(address)
    }
}

impl Learned {
    fn is_due(&self, now: Instant) -> bool {
        let fresh = if self.is_in_doubt { FRESH_IN_DOUBT } else { FRESH };
        self.asked.is_none_or(|asked| now.duration_since(asked) >= fresh)
    }
}

fn is_fresh(tried: Instant, now: Instant) -> bool {
    now.duration_since(tried) < FRESH
}

/// Who owns the keys of a bucket, and where they are.
#[derive(Debug)]
struct Ring {
    key_space: KeySpace,
    partitioner: Partitioner,
    partitions: Partitions,
    /// For each partition its preference list, as indices into `addresses`.
    owners: Vec<Vec<u16>>,
    addresses: Vec<Option<SocketAddr>>,
    has_registers: bool,
}

impl Ring {
    /// `None` if it is none that this build knows to read, or leads to nobody better than the contact: where all members own
    /// all keys, requests had better keep together. For registers those of all clients do, at the owners of one partition.
    fn new(mut ring: RingInfo, members: &[MemberInfo]) -> Option<Self> {
        if ring.owners.iter().all(|owners| owners.len() == ring.members.len()) {
            if !ring.has_registers {
                return None;
            }
            ring.owners.truncate(1);
        }
        let addresses: BTreeMap<_, _> = members.iter().map(|it| (&it.name, it.address)).collect();
        Some(Self {
            key_space: if ring.integer_keys { KeySpace::Integers } else { KeySpace::Bytes },
            partitioner: ring.partitioner.parse().ok()?,
            partitions: Partitions::new(u32::try_from(ring.owners.len()).ok()?).ok()?,
            owners: ring.owners,
            has_registers: ring.has_registers,
            addresses: ring.members.iter().map(|name| addresses.get(name).copied()).collect(),
        })
    }

    /// In preference order; none of a key that members will refuse.
    fn owners(&self, key: &[u8]) -> Vec<SocketAddr> {
        let Ok(key) = self.key_space.parse(key) else { return Vec::new() };
        let partition = self.partitions.of(self.partitioner.position(&key));
        let address = |&index: &u16| self.addresses.get(usize::from(index)).copied().flatten();
        self.owners[usize::from(partition.0)].iter().filter_map(address).collect()
    }
}

#[cfg(test)]
mod tests {
    use chinwag_protocol::wire::MemberState;

    use super::*;

    /// Where the member of this number is.
    fn at(member: u16) -> SocketAddr {
        ([10, 0, 0, 1], member).into()
    }

    fn members(count: u16) -> Vec<MemberInfo> {
        let member = |number| MemberInfo {
            name: format!("m{number}"),
            address: at(number),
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
    fn learned(ring: RingInfo, now: Instant) -> Routes {
        let mut routes = Routes::default();
        assert_eq!(routes.to(&None, b"0", |_| true, now), Route::default(), "one request needs no ring");
        assert_eq!(routes.to(&None, b"0", |_| true, now), Route { learn: true, ..Route::default() });
        routes.learned(&None, ring, &members(4));
        routes
    }

    fn ask(members: &[u16]) -> Route {
        Route { ask: members.iter().copied().map(at).collect(), ..Route::default() }
    }

    #[test]
    fn owners_are_asked_in_preference_order() {
        let now = Instant::now();
        let mut routes = learned(four_nodes(3), now);
        for (key, owners) in [("0", [0, 1, 2]), ("63", [0, 1, 2]), ("64", [1, 2, 3]), ("255", [3, 0, 1])] {
            assert_eq!(routes.to(&None, key.as_bytes(), |_| true, now), ask(&owners), "{key}");
        }
        for key in ["256", "x", ""] {
            let route = routes.to(&None, key.as_bytes(), |_| true, now);
            assert_eq!(route, Route::default(), "any member says what is wrong with {key:?}");
        }
    }

    #[test]
    fn keys_of_bytes_are_placed_as_members_place_them() {
        let now = Instant::now();
        let ring = RingInfo { partitioner: "md5".to_owned(), integer_keys: false, ..four_nodes(1) };
        let mut routes = learned(ring, now);
        // Their digests begin with 0c, 4a, 92 and e1.
        for (key, owner) in [("a", 0), ("c", 1), ("b", 2), ("e", 3)] {
            assert_eq!(routes.to(&None, key.as_bytes(), |_| true, now), ask(&[owner]), "{key}");
        }
    }

    #[test]
    fn owners_that_cannot_be_reached_are_passed_over_and_tried_once_in_a_while() {
        let now = Instant::now();
        let mut routes = learned(four_nodes(3), now);
        let reached = |it: &SocketAddr| *it == at(2);
        let route = routes.to(&None, b"0", reached, now);
        assert_eq!(route, Route { connect: vec![at(0), at(1)], ..ask(&[2]) });
        assert_eq!(routes.to(&None, b"1", reached, now), ask(&[2]), "they are being tried");
        assert_eq!(
            routes.to(&None, b"64", |_| false, now),
            Route { connect: vec![at(2), at(3)], ..ask(&[]) }
        );
        let route = routes.to(&None, b"1", reached, now + FRESH);
        assert_eq!(route, Route { connect: vec![at(0), at(1)], learn: true, ..ask(&[2]) });
    }

    #[test]
    fn an_old_ring_is_used_until_there_is_a_new_one() {
        let now = Instant::now();
        let mut routes = learned(four_nodes(1), now);
        let later = now + FRESH;
        assert_eq!(routes.to(&None, b"0", |_| true, later), Route { learn: true, ..ask(&[0]) });
        assert_eq!(routes.to(&None, b"0", |_| true, later), ask(&[0]), "it is being learned");
        let turned = RingInfo { owners: vec![vec![3], vec![0], vec![1], vec![2]], ..four_nodes(1) };
        routes.learned(&None, turned, &members(4));
        assert_eq!(routes.to(&None, b"0", |_| true, later), ask(&[3]));
    }

    #[test]
    fn a_ring_in_doubt_is_learned_sooner_but_not_with_every_request() {
        let now = Instant::now();
        let mut routes = learned(four_nodes(1), now);
        routes.doubt();
        assert_eq!(routes.to(&None, b"0", |_| true, now), ask(&[0]));
        let soon = now + FRESH_IN_DOUBT;
        assert_eq!(routes.to(&None, b"0", |_| true, soon), Route { learn: true, ..ask(&[0]) });
        assert_eq!(routes.to(&None, b"0", |_| true, soon + FRESH_IN_DOUBT), ask(&[0]));
    }

    #[test]
    fn a_bucket_has_a_ring_of_its_own() {
        let now = Instant::now();
        let mut routes = learned(four_nodes(3), now);
        let carts = Some("carts".to_owned());
        assert_eq!(routes.to(&carts, b"0", |_| true, now), Route::default());
        assert_eq!(routes.to(&carts, b"0", |_| true, now), Route { learn: true, ..Route::default() });
        routes.learned(&carts, four_nodes(1), &members(4));
        assert_eq!(routes.to(&carts, b"0", |_| true, now), ask(&[0]));
        assert_eq!(routes.to(&None, b"0", |_| true, now), ask(&[0, 1, 2]));
    }

    #[test]
    fn where_all_own_all_the_contact_is_as_good_as_any() {
        let now = Instant::now();
        assert_eq!(learned(four_nodes(4), now).to(&None, b"0", |_| true, now), Route::default());
    }

    #[test]
    fn what_cannot_be_read_is_no_ring() {
        let now = Instant::now();
        for ring in [
            RingInfo { partitioner: "sha3".to_owned(), ..four_nodes(3) },
            RingInfo { owners: vec![vec![0]; 3], ..four_nodes(3) },
            RingInfo { owners: vec![vec![9]; 4], ..four_nodes(3) },
        ] {
            assert_eq!(learned(ring, now).to(&None, b"0", |_| true, now), Route::default());
        }
    }
}
