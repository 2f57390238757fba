//! Tests of the fault table: which packets are evaluated, and when a node's `faulty` flag is set. Tests that
//! depend on time use tokio's paused clock.

use std::assert_matches;

use super::*;
use crate::faults::Latency;
use std::time::Duration;

const A: &str = "127.0.0.1:1";
const B: &str = "127.0.0.1:2";
const CLIENT: &str = "127.0.0.1:9";

/// A table with nodes a and b, each with one address.
struct TableFixture {
    table: FaultTable,
    a: NodeIndex,
    flags: Arc<NodeFlags>,
}

impl TableFixture {
    fn new() -> Self {
        let table = FaultTable::new(1);
        table.register(A.parse().unwrap(), "a");
        table.register(B.parse().unwrap(), "b");
        let (a, flags) = table.attach("a");
        Self { table, a, flags }
    }

    /// Evaluates one packet sent by a.
    fn evaluate(&self, destination: &str) -> BurstDecision {
        self.table.evaluate(self.a, destination.parse().unwrap(), [100])
    }

    fn verdict(&self, destination: &str) -> PacketVerdict {
        match self.evaluate(destination) {
            BurstDecision::Evaluated { verdicts, .. } => verdicts[0],
            other => panic!("not judged: {other:?}"),
        }
    }
}

fn node(name: &str) -> NodeSelector {
    NodeSelector::nodes([name])
}

fn dropping() -> LinkFaults {
    LinkFaults { drop: 1.0, ..LinkFaults::default() }
}

fn slow(millis: u64) -> LinkFaults {
    LinkFaults { latency: Latency::Fixed(Duration::from_millis(millis)), ..LinkFaults::default() }
}

#[test]
fn client_and_loopback_traffic_passes_through() {
    let fixture = TableFixture::new();
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, dropping());
    assert_eq!(fixture.evaluate(CLIENT), BurstDecision::PassThrough);
    assert_eq!(fixture.evaluate(A), BurstDecision::PassThrough);
    assert_eq!(fixture.verdict(B), PacketVerdict::Dropped);
}

#[test]
fn faults_apply_to_all_addresses_and_last_registration_wins() {
    let fixture = TableFixture::new();
    fixture.table.set_links(&NodeSelector::All, &node("b"), dropping());
    fixture.table.register("127.0.0.1:3".parse().unwrap(), "b");
    assert_eq!(fixture.verdict("127.0.0.1:3"), PacketVerdict::Dropped);
    assert_eq!(fixture.verdict("[::ffff:127.0.0.1]:3"), PacketVerdict::Dropped);
    fixture.table.register("127.0.0.1:3".parse().unwrap(), "c");
    assert_matches!(fixture.verdict("127.0.0.1:3"), PacketVerdict::Deliver { .. });
}

#[test]
fn earlier_faults_apply_when_a_node_registers() {
    let fixture = TableFixture::new();
    fixture.table.block(&node("a"), &node("late"));
    assert!(!fixture.flags.is_faulty());
    fixture.table.register("127.0.0.1:4".parse().unwrap(), "late");
    assert!(fixture.flags.is_faulty());
    assert_eq!(fixture.verdict("127.0.0.1:4"), PacketVerdict::Blocked);
}

#[test]
fn faulty_flag_is_set_only_for_affected_senders() {
    let fixture = TableFixture::new();
    let (_, flags_b) = fixture.table.attach("b");
    fixture.table.block(&node("b"), &node("a"));
    assert!(!fixture.flags.is_faulty() && flags_b.is_faulty());
    fixture.table.heal();
    assert!(!flags_b.is_faulty());
    fixture.table.set_links(&node("a"), &node("b"), dropping());
    assert!(fixture.flags.is_faulty() && !flags_b.is_faulty());
    fixture.table.clear_links();
    assert!(!fixture.flags.is_faulty());
}

#[test]
fn an_unplugged_node_sends_and_receives_nothing() {
    let fixture = TableFixture::new();
    fixture.table.unplug("b");
    assert_eq!(fixture.verdict(B), PacketVerdict::Blocked);
    assert!(!fixture.flags.is_unplugged());
    fixture.table.unplug("a");
    assert!(fixture.flags.is_unplugged() && fixture.flags.is_faulty());
    assert_eq!(fixture.evaluate(CLIENT), BurstDecision::Unplugged);
    assert_eq!(fixture.evaluate(A), BurstDecision::Unplugged);
    assert_eq!(fixture.verdict(B), PacketVerdict::Blocked);
    fixture.table.plug("a");
    fixture.table.plug("b");
    assert!(!fixture.flags.is_unplugged() && !fixture.flags.is_faulty());
}

#[test]
fn packets_in_flight_are_dropped_if_the_link_is_blocked_when_due() {
    let fixture = TableFixture::new();
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, slow(10));
    let BurstDecision::Evaluated { to, .. } = fixture.evaluate(B) else { panic!("b is a node") };
    let ends = (fixture.a, to);
    fixture.table.partition([["a"], ["b"]]);
    assert!(!fixture.table.check_delivery(ends, 3));
    fixture.table.heal();
    assert!(fixture.table.check_delivery(ends, 1));
    assert_eq!(fixture.table.stats()[0].stats.blocked, 3);
}

#[tokio::test(start_paused = true)]
async fn faulty_flag_stays_set_until_packets_in_flight_arrive() {
    let fixture = TableFixture::new();
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, slow(10));
    fixture.verdict(B);
    fixture.table.clear_links();
    assert!(fixture.flags.is_faulty());
    tokio::time::advance(Duration::from_millis(4)).await;
    let after = Duration::from_millis(6);
    assert_eq!(fixture.verdict(B), PacketVerdict::Deliver { after, again_after: None, corruption: None });
    tokio::time::advance(after).await;
    fixture.verdict(B);
    assert!(!fixture.flags.is_faulty());
}

#[tokio::test(start_paused = true)]
async fn pause_delays_packets_in_both_directions() {
    let fixture = TableFixture::new();
    let (b, flags_b) = fixture.table.attach("b");
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, slow(3));
    fixture.table.pause("b", Duration::from_millis(10));
    let after = |millis| {
        let after = Duration::from_millis(millis);
        PacketVerdict::Deliver { after, again_after: None, corruption: None }
    };
    let from_b = |destination: &str| match fixture.table.evaluate(b, destination.parse().unwrap(), [100]) {
        BurstDecision::Evaluated { to, verdicts, .. } => Some((to, verdicts[0])),
        _ => None,
    };
    assert_eq!(from_b(A), Some((Some(fixture.a), after(10))));
    assert_eq!(from_b(CLIENT), Some((None, after(10))));
    assert_eq!(fixture.verdict(B), after(3), "the receiver holds it");
    assert_eq!(fixture.table.pause_ends(&flags_b), Some(Instant::now() + Duration::from_millis(10)));
    tokio::time::advance(Duration::from_millis(8)).await;
    assert_eq!(from_b(A), Some((Some(fixture.a), after(3))), "it would not arrive before");
    tokio::time::advance(Duration::from_millis(2)).await;
    assert_eq!(fixture.table.pause_ends(&flags_b), None);
    assert_eq!(from_b(CLIENT), None);
}

#[tokio::test(start_paused = true)]
async fn faulty_flag_clears_when_the_pause_ends() {
    let fixture = TableFixture::new();
    fixture.table.pause("a", Duration::from_millis(10));
    assert!(fixture.flags.is_faulty());
    fixture.verdict(B);
    assert!(fixture.flags.is_faulty());
    tokio::time::advance(Duration::from_millis(10)).await;
    fixture.verdict(B);
    assert!(!fixture.flags.is_faulty());
}

#[test]
fn unplugging_ends_a_pause_and_drops_delayed_packets() {
    let fixture = TableFixture::new();
    fixture.table.pause("a", Duration::from_secs(10));
    fixture.table.unplug("a");
    assert!(!fixture.table.check_delivery((fixture.a, None), 1), "what was held for a client");
    assert_eq!(fixture.table.pause_ends(&fixture.flags), None);
    fixture.table.plug("a");
    assert_eq!(fixture.evaluate(CLIENT), BurstDecision::PassThrough);
    assert!(fixture.table.check_delivery((fixture.a, None), 1));
}

#[test]
fn new_faults_keep_the_faulty_flag_set_while_packets_are_in_flight() {
    let fixture = TableFixture::new();
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, slow(0));
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, slow(1));
    fixture.verdict(B);
    fixture.table.clear_links();
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, dropping());
    assert_eq!(fixture.verdict(B), PacketVerdict::Dropped);
    assert!(fixture.flags.is_faulty());
}

#[test]
fn verdicts_depend_on_names_not_registration_order() {
    let evaluate = |names: [&str; 3]| {
        let table = FaultTable::new(1);
        table.set_links(
            &NodeSelector::All,
            &NodeSelector::All,
            LinkFaults { drop: 0.5, ..LinkFaults::default() },
        );
        for (name, port) in names.into_iter().zip(1..) {
            table.register(([127, 0, 0, 1], port).into(), name);
        }
        let (a, _) = table.attach("a");
        let to_b = names.iter().position(|&name| name == "b").unwrap();
        let to_b = SocketAddr::from(([127, 0, 0, 1], u16::try_from(to_b + 1).unwrap()));
        table.evaluate(a, to_b, [100; 100])
    };
    let verdicts = |route| match route {
        BurstDecision::Evaluated { verdicts, .. } => verdicts,
        other => panic!("not judged: {other:?}"),
    };
    assert_eq!(verdicts(evaluate(["a", "b", "c"])), verdicts(evaluate(["c", "b", "a"])));
}

#[test]
fn stats_name_the_links_that_were_used() {
    let fixture = TableFixture::new();
    assert_eq!(fixture.table.stats(), []);
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, dropping());
    fixture.verdict(B);
    let stats = LinkStats { sent: 1, bytes: 100, dropped: 1, ..LinkStats::default() };
    assert_eq!(fixture.table.stats(), [LinkReport { from: "a".into(), to: "b".into(), stats }]);
    let json = serde_json::to_string(&fixture.table.stats()[0]).unwrap();
    assert!(json.starts_with(r#"{"from":"a","to":"b","sent":1,"bytes":100,"dropped":1,"#), "{json}");
}

#[tokio::test(start_paused = true)]
async fn link_faults_add_to_the_base_latency_and_do_not_remove_it() {
    let fixture = TableFixture::new();
    let after = |millis| PacketVerdict::Deliver {
        after: Duration::from_millis(millis),
        again_after: None,
        corruption: None,
    };
    fixture.table.set_base_latencies([("a", "b", Duration::from_millis(40))]);
    fixture.table.set_links(&NodeSelector::All, &NodeSelector::All, slow(5));
    assert_eq!(fixture.verdict(B), after(45));
    tokio::time::advance(Duration::from_secs(1)).await;
    fixture.table.clear_links();
    fixture.table.heal();
    assert!(fixture.flags.is_faulty(), "a real socket must not bypass the table");
    assert_eq!(fixture.verdict(B), after(40));
}
