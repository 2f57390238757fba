use super::*;
use crate::stores::Topology;

type Node = (String, Result<NodeReport, String>);

/// `info` has the fields of `INFO`, separated by spaces.
fn server(address: &str, info: &str, cluster_nodes: Option<String>) -> Node {
    let info = InfoDict::new(&info.replace(' ', "\r\n"));
    (address.to_owned(), ServerReport::parse(&info, cluster_nodes).map(NodeReport::Server))
}

fn primary(address: &str, id: &str, replicas: &str) -> Node {
    server(address, &format!("run_id:{id} role:master master_replid:{id} {replicas}"), None)
}

fn replica(address: &str, id: &str, primary_id: &str, link: &str) -> Node {
    let upstream = format!("master_host:upstream master_port:1 master_link_status:{link}");
    server(address, &format!("run_id:{id} role:slave master_replid:{primary_id} {upstream}"), None)
}

fn sentinel(epoch: u64, host: &str) -> Node {
    let primary = Some(format!("{host}:1"));
    let report = SentinelReport { primary, epoch, replicas: Vec::new(), sentinels: Vec::new() };
    (format!("sentinel:{epoch}"), Ok(NodeReport::Sentinel(report)))
}

fn down(address: &str) -> Node {
    (address.to_owned(), Err("refused".to_owned()))
}

fn roles(nodes: &[Node], last_primary: Option<&str>) -> Vec<String> {
    let describe = |member: Member| {
        let role = member.role.map_or_else(|_| "Error".to_owned(), |role| format!("{role:?}"));
        format!("{} {role}{}", member.name, member.shard)
    };
    members(nodes, &[], last_primary).into_iter().map(describe).collect()
}

#[test]
fn server_with_two_addresses_is_one_member_with_the_reported_lag() {
    let nodes = [
        replica("name:1", "b", "a", "up"),
        primary("a:1", "a", "slave0:ip=::1,port=1,state=online,lag=2"),
        replica("[::1]:1", "b", "a", "up"),
        down("upstream:1"),
    ];
    assert_eq!(roles(&nodes, None), ["name:1 Replica", "a:1 Primary"]);
    assert_eq!(members(&nodes, &[], None)[0].reported_lag, Some(Duration::from_secs(2)));
}

#[test]
fn unreachable_replica_is_reported_unless_the_url_has_its_other_address() {
    let nodes = |link| {
        [primary("a:1", "a", "slave0:ip=internal,port=1"), replica("b:1", "b", "a", link), down("internal:1")]
    };
    assert_eq!(roles(&nodes("up"), None), ["a:1 Primary", "b:1 Replica"]);
    assert_eq!(roles(&nodes("down"), None), ["a:1 Primary", "b:1 Replica", "internal:1 Error"]);
}

#[test]
fn unreachable_replica_between_two_reachable_servers_is_reported() {
    let nodes = [
        primary("a:1", "a", "slave0:ip=upstream,port=1"),
        replica("b:1", "b", "a", "up"),
        down("upstream:1"),
    ];
    assert_eq!(roles(&nodes, None), ["a:1 Primary", "b:1 Replica", "upstream:1 Error"]);
}

#[test]
fn of_two_primaries_the_elected_or_else_the_followed_or_else_the_last_is_chosen() {
    let mut nodes = vec![primary("a:1", "a", ""), primary("b:1", "b", "")];
    assert_eq!(roles(&nodes, Some("b:1")), ["a:1 Error", "b:1 Primary"]);
    nodes[0] = primary("a:1", "a", "slave0:ip=c,port=1");
    nodes.push(replica("c:1", "c", "a", "up"));
    assert_eq!(roles(&nodes, Some("b:1"))[..2], ["a:1 Primary", "b:1 Error"]);
    nodes.extend([sentinel(2, "b"), sentinel(1, "a")]);
    assert_eq!(roles(&nodes, None)[..2], ["a:1 Error", "b:1 Primary"]);
}

#[test]
fn cluster_follows_the_newest_view_and_has_a_key_in_each_shard() {
    let node = |id: &str, view: &str| {
        let view = view.replace(&format!("{id}:1@2 "), &format!("{id}:1@2 myself,"));
        server(&format!("{id}:1"), &format!("run_id:{id} role:master"), Some(view))
    };
    let others = "c c:1@2 master - 0 0 2 connected 8192-16383 [5->-a]\nd d:1@2 slave c 0 0 2 connected";
    let old = format!("a a:1@2 master - 0 0 1 connected 0-8191\nb b:1@2 slave a 0 0 1 connected\n{others}");
    let new = format!("a a:1@2 slave b 0 0 3 connected\nb b:1@2 master - 0 0 3 connected 0-8191\n{others}");
    let nodes = [node("a", &old), node("b", &new), node("c", &new), down("d:1")];
    // `CLUSTER KEYSLOT` gives 13907 for "0", 9842 for "1" and 5649 for "2".
    assert_eq!(roles(&nodes, None), ["a:1 Replica{2}", "b:1 Primary{2}", "c:1 Primary{0}", "d:1 Error"]);
}

#[test]
fn identity_follows_a_failover_but_no_address_of_another_deployment() {
    let mut identity = DeploymentIdentity::default();
    let mut own_roles = |mut nodes: Vec<Node>| {
        nodes.extend([
            replica("x:1", "x", "y", "up"),
            primary("y:1", "y", "slave0:ip=x,port=1"),
            sentinel(9, "y"),
        ]);
        identity.reject_foreign(&mut nodes, &["a:1".to_owned()]);
        roles(&nodes, None)
    };
    assert_eq!(own_roles(vec![primary("a:1", "a", "slave0:ip=x,port=1")]), ["a:1 Primary", "x:1 Error"]);
    assert!(own_roles(vec![down("a:1")]).iter().all(|role| role.ends_with("Error")));
    assert_eq!(own_roles(vec![down("a:1"), primary("b:1", "b", "master_replid2:a")]), ["b:1 Primary"]);
}

#[test]
fn newer_view_of_another_cluster_is_ignored() {
    let own = "a a:1@2 myself,master - 0 0 1 connected 0-16383\nb x:1@2 slave a 0 0 1 connected";
    let other = "x x:1@2 myself,master - 0 0 9 connected 0-16383";
    let mut nodes = [
        server("a:1", "run_id:a role:master", Some(own.to_owned())),
        server("x:1", "run_id:x role:master", Some(other.to_owned())),
    ];
    DeploymentIdentity::default().reject_foreign(&mut nodes, &["a:1".to_owned()]);
    assert_eq!(roles(&nodes, None), ["a:1 Primary{0}", "x:1 Error"]);
}

#[test]
fn replicas_that_are_listed_at_the_address_of_another_member_are_reported() {
    let links = "slave0:ip=b,port=1 slave1:ip=b,port=1 slave2:ip=a,port=1";
    let nodes = [primary("a:1", "a", links), replica("b:1", "b", "a", "up")];
    let topology = Topology::new(members(&nodes, &[], None));
    let found =
        Vec::from_iter(topology.members.iter().map(|member| (member.name.as_str(), member.role.is_ok())));
    assert_eq!(found, [("a:1", true), ("b:1", true), ("b:1 (2)", false), ("a:1 (2)", false)]);
}

#[test]
fn every_slot_has_a_hash_tag() {
    let slot = |number: u32| crc16::State::<crc16::XMODEM>::calculate(number.to_string().as_bytes()) % SLOTS;
    let covered: BTreeSet<u16> = (0..HASH_TAGS).map(slot).collect();
    assert_eq!(covered.len(), usize::from(SLOTS));
}
