//! Tests of the scenario player under tokio's paused clock, with a supervisor that records its calls.

use std::assert_matches;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;

use super::*;

const SCENARIO: &str = "
    name = 'test'
    duration = '10s'
    [links]
    drop = 1.0
    [[step]]
    at = '2s'
    clear_links = true
    [[step]]
    at = '3s'
    crash = 'a'
    [[step]]
    at = '3s 500ms'
    partition = [['a'], ['b']]
    [[step]]
    at = '6s'
    restart = 'a'
    [[step]]
    at = '7s'
    heal = true
    [[step]]
    at = '8s'
    block = { from = 'a', to = 'b' }
";

/// Records each call and its time. Each async call takes one second.
struct RecordingSupervisor(Instant, Vec<(u64, String)>);

impl RecordingSupervisor {
    async fn record(&mut self, call: &str, node: &str) -> Result<(), Infallible> {
        self.1.push((self.0.elapsed().as_secs(), format!("{call} {node}")));
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    }
}

impl NodeSupervisor for RecordingSupervisor {
    type Error = Infallible;

    async fn crash(&mut self, node: &str) -> Result<(), Infallible> {
        self.record("crash", node).await
    }

    async fn lose_disk(&mut self, node: &str) -> Result<(), Infallible> {
        self.record("lose the disk of", node).await
    }

    async fn set_clock(&mut self, node: &str, offset: ClockOffset) -> Result<(), Infallible> {
        self.record(&format!("{offset} on the clock of"), node).await
    }

    fn pause(&mut self, node: &str, lasting: Duration) {
        self.1.push((self.0.elapsed().as_secs(), format!("pause {node} for {lasting:?}")));
    }

    async fn restart(&mut self, node: &str) -> Result<(), Infallible> {
        self.record("restart", node).await
    }
}

/// Returns a table with nodes a and b, and a function that reports the outcome of a packet from a to b.
fn table() -> (FaultTable, impl Fn() -> &'static str) {
    let table = FaultTable::new(1);
    let b = SocketAddr::from(([127, 0, 0, 1], 2));
    table.register(b, "b");
    let (a, flags) = table.attach("a");
    let probe = {
        let table = table.clone();
        move || {
            if flags.is_unplugged() {
                return "unplugged";
            }
            match table.evaluate(a, b, [100]) {
                crate::table::BurstDecision::Evaluated { verdicts, .. } => match verdicts[0] {
                    crate::PacketVerdict::Blocked => "blocked",
                    crate::PacketVerdict::Dropped => "dropped",
                    crate::PacketVerdict::Deliver { .. } => "delivered",
                    other => panic!("no such fault here: {other:?}"),
                },
                other => panic!("not judged: {other:?}"),
            }
        }
    };
    (table, probe)
}

#[tokio::test(start_paused = true)]
async fn steps_execute_at_their_times() {
    let (table, probe) = table();
    let scenario = Scenario::parse(SCENARIO).unwrap();
    let start = Instant::now();
    let mut supervisor = RecordingSupervisor(start, Vec::new());
    let mut steps = Vec::new();
    let played = play(&scenario, &table, &mut supervisor, |_| {
        steps.push((start.elapsed().as_millis(), probe()));
    });
    played.await.unwrap();
    // Each step sees the effects of earlier steps. The slow crash overruns the network partition's time, so
    // that step runs right after it.
    assert_eq!(
        steps,
        [
            (2000, "dropped"),
            (3000, "delivered"),
            (4000, "unplugged"),
            (6000, "unplugged"),
            (7000, "blocked"),
            (8000, "delivered")
        ]
    );
    assert_eq!(probe(), "blocked");
    assert_eq!(supervisor.1, [(3, "crash a".to_owned()), (6, "restart a".to_owned())]);
    assert_eq!(start.elapsed(), Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn supervisor_error_stops_the_scenario() {
    struct FailingSupervisor;
    impl NodeSupervisor for FailingSupervisor {
        type Error = io::Error;

        async fn crash(&mut self, _: &str) -> io::Result<()> {
            Ok(())
        }

        async fn lose_disk(&mut self, _: &str) -> io::Result<()> {
            Err(io::ErrorKind::PermissionDenied.into())
        }

        async fn set_clock(&mut self, _: &str, _: ClockOffset) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn pause(&mut self, _: &str, _: Duration) {}

        async fn restart(&mut self, _: &str) -> io::Result<()> {
            Err(io::ErrorKind::AddrInUse.into())
        }
    }
    let (table, probe) = table();
    let scenario = Scenario::parse(SCENARIO).unwrap();
    let mut steps_started = 0;
    let error = play(&scenario, &table, &mut FailingSupervisor, |_| steps_started += 1).await.unwrap_err();
    assert_eq!(error.to_string(), "cannot restart \"a\" at 6s: address in use");
    assert_eq!(steps_started, 4);
    assert_eq!(probe(), "blocked", "the partition stays");
    for (action, message) in [
        (
            "crash = { node = 'a', lose_disk = true }",
            "cannot wipe the disk of \"a\" at 1s: permission denied",
        ),
        ("clock_skew = { node = 'a', by = '1s' }", "cannot set the clock of \"a\" at 1s: unsupported"),
    ] {
        let scenario = format!("name = 'x'\nduration = '2s'\n[[step]]\nat = '1s'\n{action}");
        let scenario = Scenario::parse(&scenario).unwrap();
        let error = play(&scenario, &table, &mut FailingSupervisor, |_| {}).await.unwrap_err();
        assert_eq!(error.to_string(), message);
    }
}

#[tokio::test(start_paused = true)]
async fn disks_are_lost_after_the_crash_and_jumps_add_to_the_clocks_offset() {
    let (table, _) = table();
    let steps = [
        "at = '1s'\ncrash = { node = 'a', lose_disk = true }",
        "at = '4s'\nclock_jump = { node = 'a', by = '5s' }",
        "at = '5s'\nclock_jump = { node = 'a', by = '-7s' }",
        "at = '6s'\nclock_jump = { node = 'b', by = '1s' }",
        "at = '7s'\nclock_skew = { node = 'a', by = '300ms' }",
        "at = '8s'\nclock_skew = { node = 'a', by = '0s' }",
    ];
    let steps: String = steps.iter().map(|step| format!("[[step]]\n{step}\n")).collect();
    let scenario = Scenario::parse(&format!("name = 'x'\nduration = '9s'\n{steps}")).unwrap();
    let mut supervisor = RecordingSupervisor(Instant::now(), Vec::new());
    play(&scenario, &table, &mut supervisor, |_| {}).await.unwrap();
    let calls = supervisor.1.iter().map(|(at, call)| (*at, call.as_str())).collect::<Vec<_>>();
    assert_eq!(
        calls,
        [
            (1, "crash a"),
            (2, "lose the disk of a"),
            (4, "5s on the clock of a"),
            (5, "-2s on the clock of a"),
            (6, "1s on the clock of b"),
            (7, "300ms on the clock of a"),
            (8, "0s on the clock of a"),
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn pause_suspends_the_node_for_its_duration() {
    let (table, _) = table();
    let (_, flags) = table.attach("a");
    let pause = "name = 'x'\nduration = '5s'\n[[step]]\nat = '1s'\npause = { node = 'a', for = '3s' }";
    let scenario = Scenario::parse(pause).unwrap();
    let ends = Instant::now() + Duration::from_secs(4);
    let check_pause = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(table.pause_ends(&flags), Some(ends));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(table.pause_ends(&flags), None);
    };
    let mut supervisor = RecordingSupervisor(Instant::now(), Vec::new());
    let (played, ()) = tokio::join!(play(&scenario, &table, &mut supervisor, |_| {}), check_pause);
    played.unwrap();
    assert_eq!(supervisor.1, [(1, "pause a for 3s".to_owned())]);
}

#[tokio::test]
async fn a_nemesis_must_be_drawn_first() {
    let (table, _) = table();
    let nemesis = "name = 'x'\nduration = '20s'\n[nemesis]\nlinks = { per_minute = 1, mean = '1s' }";
    let mut supervisor = RecordingSupervisor(Instant::now(), Vec::new());
    let played = play(&Scenario::parse(nemesis).unwrap(), &table, &mut supervisor, |_| {}).await;
    assert_matches!(played, Err(PlayError::NotDrawn));
}

#[tokio::test]
async fn play_future_is_send() {
    fn assert_send(_: &impl Send) {}
    let (table, _) = table();
    let scenario = Scenario::parse(SCENARIO).unwrap();
    let mut supervisor = RecordingSupervisor(Instant::now(), Vec::new());
    assert_send(&play(&scenario, &table, &mut supervisor, |_| {}));
}

#[tokio::test(start_paused = true)]
async fn nodes_and_links_return_after_their_delays_unless_a_later_fault_intervenes() {
    let scenario = Scenario::parse(
        "name = 'test'\nduration = '40s'\n\
         simulation = { startup_time = '3s', reconnect_after_restart = '5s', reconnect_after_heal = '4s' }\n\
         step = [{ at = '1s', crash = 'a' }, { at = '3s', restart = 'a' },\
                 { at = '5s', crash = 'a' }, { at = '10s', restart = 'a' },\
                 { at = '20s', partition = [['a'], ['b']] }, { at = '22s', heal = true },\
                 { at = '30s', partition = [['a'], ['b']] }, { at = '32s', heal = true },\
                 { at = '34s', block = { from = 'a', to = 'b' } }, { at = '39s', heal = true }]",
    )
    .unwrap();
    let table = FaultTable::new(1);
    let [(a, flags), (b, _)] = ["a", "b"].map(|node| table.attach(node));
    let start = Instant::now();
    let observe = async {
        let mut states = String::new();
        for second in 0..45 {
            sleep_until(start + Duration::from_millis(1000 * second + 500)).await;
            states.push(match (flags.is_unplugged(), table.check_delivery((a, Some(b)), 1)) {
                (true, _) => 'u',
                (false, false) => 'b',
                (false, true) => '.',
            });
        }
        states
    };
    // The supervisor needs a second for each restart, during which the node is plugged in.
    let mut supervisor = RecordingSupervisor(start, Vec::new());
    let (played, states) = tokio::join!(play(&scenario, &table, &mut supervisor, |_| {}), observe);
    played.unwrap();
    assert_eq!(states, ".uubuuuuuubuubb.....bbbbbb....bbbbbbbbbbbbb..");
}
