//! Tests of packet verdicts: determinism, the independence of links and packets, and each kind of fault.

use proptest::prelude::*;

use super::*;
use crate::faults::Latency;

const MS: fn(u64) -> Duration = Duration::from_millis;

fn link(faults: LinkFaults) -> Link {
    let mut link = Link::new(1, "a", "b");
    link.set_faults(faults);
    link
}

fn noisy() -> LinkFaults {
    LinkFaults {
        latency: Latency::LogNormal { median: MS(3), sigma: 0.6, cap: MS(50) },
        drop: 0.1,
        duplicate: 0.1,
        corrupt: 0.1,
        fifo: false,
        ..LinkFaults::default()
    }
}

/// Enables every fault that carries state from one packet to the next.
fn stateful_faults() -> LinkFaults {
    LinkFaults {
        burst_loss: Some(GilbertElliott { enter: 0.05, leave: 0.2, drop: 0.8 }),
        bandwidth: Some(bandwidth(1_000_000, 3_000)),
        mtu: Some(1400),
        reorder: 0.3,
        fifo: true,
        ..noisy()
    }
}

fn bandwidth(bytes_per_second: u64, queue_bytes: u64) -> Bandwidth {
    Bandwidth { bytes_per_second: bytes_per_second.try_into().unwrap(), queue_bytes }
}

fn verdicts(link: &mut Link, packets: u64) -> Vec<PacketVerdict> {
    (0..packets).map(|i| link.evaluate(i, 100)).collect()
}

fn delay(verdict: PacketVerdict) -> Option<Duration> {
    match verdict {
        PacketVerdict::Deliver { after, .. } => Some(after),
        PacketVerdict::Blocked
        | PacketVerdict::Dropped
        | PacketVerdict::TooLarge
        | PacketVerdict::Overflowed => None,
    }
}

#[test]
fn clean_link_delivers_immediately() {
    let verdict = link(LinkFaults::default()).evaluate(5, 100);
    assert_eq!(
        verdict,
        PacketVerdict::Deliver { after: Duration::ZERO, again_after: None, corruption: None }
    );
}

#[test]
fn same_seed_and_names_give_same_verdicts() {
    assert_eq!(verdicts(&mut link(noisy()), 1000), verdicts(&mut link(noisy()), 1000));
    for mut other in [Link::new(2, "a", "b"), Link::new(1, "b", "a"), Link::new(1, "a", "c")] {
        other.set_faults(noisy());
        assert_ne!(verdicts(&mut link(noisy()), 100), verdicts(&mut other, 100));
    }
}

#[test]
fn drop_and_duplicate_rates_match_the_settings() {
    let mut link = link(noisy());
    verdicts(&mut link, 20_000);
    let stats = link.stats();
    assert_eq!((stats.sent, stats.bytes), (20_000, 2_000_000));
    assert!((1_800..2_200).contains(&stats.dropped), "{stats:?}");
    assert!((1_600..2_000).contains(&stats.duplicated), "{stats:?}");
    assert_eq!(stats.delayed, stats.sent - stats.dropped);
}

#[test]
fn probabilities_are_clamped_to_zero_and_one() {
    for (drop, dropped) in [(0.0, 0), (1.0, 1000), (-1.0, 0), (7.0, 1000), (f64::NAN, 0)] {
        let mut link = link(LinkFaults { drop, ..LinkFaults::default() });
        verdicts(&mut link, 1000);
        assert_eq!(link.stats().dropped, dropped, "{drop}");
    }
}

#[test]
fn a_fifo_link_keeps_order_and_the_distribution_at_every_rate() {
    // Each distribution has its 10th, 50th and 90th percentile in milliseconds, from the closed form.
    let cases = [
        (Latency::Uniform { min: MS(10), max: MS(30) }, [12.0, 20.0, 28.0]),
        (Latency::Exponential { min: MS(1), mean: MS(20), cap: MS(40) }, [3.107, 14.86, 40.0]),
        (Latency::LogNormal { median: MS(20), sigma: 0.5, cap: MS(500) }, [10.54, 20.0, 37.96]),
        (Latency::LogNormal { median: MS(20), sigma: 0.01, cap: MS(500) }, [19.75, 20.0, 20.26]),
        (Latency::LogNormal { median: MS(20), sigma: 0.0, cap: MS(500) }, [20.0; 3]),
        (Latency::Uniform { min: MS(20), max: MS(20) }, [20.0; 3]),
    ];
    for (latency, percentiles) in cases {
        for (gap, packets) in [(MS(1) / 2, 400_000), (MS(10), 40_000), (MS(1000), 20_000)] {
            let mut link = link(LinkFaults { latency: latency.clone(), ..LinkFaults::default() });
            let mut delays: Vec<_> =
                (0..packets).map(|i| delay(link.evaluate(nanos(gap * i), 100)).unwrap()).collect();
            assert!(delays.windows(2).all(|pair| pair[0] <= gap + pair[1]));
            delays.sort();
            for (percent, known) in [10, 50, 90].into_iter().zip(percentiles) {
                let measured = delays[delays.len() * percent / 100].as_secs_f64() * 1e3;
                assert!(
                    (measured / known - 1.0).abs() < 0.05,
                    "{latency} every {gap:?}: p{percent} is {measured}"
                );
            }
        }
    }
}

#[test]
fn packets_overtake_each_other_without_fifo() {
    let mut link = link(noisy());
    let due: Vec<_> =
        (0..1000).filter_map(|i| Some(MS(i) + delay(link.evaluate(nanos(MS(i)), 100))?)).collect();
    assert!(due.windows(2).filter(|pair| pair[0] > pair[1]).count() > 100);
}

#[test]
fn lowering_latency_does_not_reorder_packets() {
    let mut link = link(LinkFaults { latency: Latency::Fixed(MS(10)), ..LinkFaults::default() });
    assert_eq!(delay(link.evaluate(0, 100)), Some(MS(10)));
    link.set_faults(LinkFaults::default());
    assert_eq!(delay(link.evaluate(nanos(MS(4)), 100)), Some(MS(6)));
    assert_eq!(delay(link.evaluate(nanos(MS(11)), 100)), Some(MS(0)));
}

#[test]
fn a_burst_shares_one_latency_and_loses_packets_singly() {
    let mut link = link(noisy());
    let burst = link.evaluate_burst(0, [100; 64]);
    let delays: Vec<_> = burst.iter().filter_map(|&verdict| delay(verdict)).collect();
    assert!((40..64).contains(&delays.len()), "{}", delays.len());
    assert!(delays.iter().all(|delay| delay == &delays[0]));
    assert_eq!(link.stats().sent, 64);
}

#[test]
fn the_latencies_of_bursts_follow_the_distribution() {
    // A burst's latency must be one sample, not the maximum of its 64 samples.
    let mut link = link(LinkFaults { fifo: true, drop: 0.0, ..noisy() });
    let mut delays: Vec<_> =
        (0..1000u64).filter_map(|i| delay(link.evaluate_burst(nanos(MS(100 * i)), [100; 64])[63])).collect();
    delays.sort();
    assert!((MS(2)..MS(4)).contains(&delays[500]), "{:?}", delays[500]);
}

#[test]
fn burst_loss_rate_and_length_match_the_settings() {
    let burst_loss = Some(GilbertElliott { enter: 0.01, leave: 0.1, drop: 1.0 });
    let mut link = link(LinkFaults { burst_loss, ..LinkFaults::default() });
    let lost: Vec<bool> =
        verdicts(&mut link, 100_000).iter().map(|&verdict| verdict == PacketVerdict::Dropped).collect();
    let losses = lost.iter().filter(|&&lost| lost).count();
    let bursts = lost.windows(2).filter(|pair| !pair[0] && pair[1]).count();
    assert_eq!(link.stats().dropped, losses as u64);
    assert!((8_000..10_200).contains(&losses), "a share of 0.01 / 0.11: {losses}");
    assert!((8..12).contains(&(losses / bursts)), "{losses} in {bursts} bursts");
}

#[test]
fn packets_within_a_burst_may_survive_and_bursts_end_when_switched_off() {
    let always_in_a_burst = |drop| LinkFaults {
        burst_loss: Some(GilbertElliott { enter: 1.0, leave: 0.0, drop }),
        ..LinkFaults::default()
    };
    let mut link = link(always_in_a_burst(0.3));
    verdicts(&mut link, 10_000);
    assert!((2_800..3_200).contains(&link.stats().dropped), "{:?}", link.stats());
    link.set_faults(LinkFaults::default());
    verdicts(&mut link, 1);
    assert!(!link.in_burst);
}

#[test]
fn burst_loss_states_converge_given_the_same_draws() {
    let burst_loss = Some(GilbertElliott { enter: 0.05, leave: 0.1, drop: 1.0 });
    let bursty = LinkFaults { burst_loss, ..LinkFaults::default() };
    let mut a = link(bursty.clone());
    let mut b = link(bursty);
    (a.in_burst, b.in_burst) = (true, false);
    verdicts(&mut a, 200);
    verdicts(&mut b, 200);
    assert_eq!(verdicts(&mut a, 1000), verdicts(&mut b, 1000));
}

#[test]
fn corruption_changes_one_byte_anywhere_in_the_packet() {
    let mut link = link(LinkFaults { corrupt: 1.0, ..LinkFaults::default() });
    let mut touched = [0; 10];
    for _ in 0..1000 {
        let PacketVerdict::Deliver { corruption: Some(corruption), .. } = link.evaluate(0, 10) else {
            panic!("not corrupted")
        };
        let mut packet = [7; 10];
        corruption.apply(&mut packet);
        let changed: Vec<usize> = (0..10).filter(|&i| packet[i] != 7).collect();
        assert_eq!(changed.len(), 1);
        touched[changed[0]] += 1;
        corruption.apply(&mut packet[..0]);
    }
    assert!(touched.iter().all(|times| (60..140).contains(times)), "{touched:?}");
    assert_eq!(link.stats().corrupted, 1000);
    assert_eq!(
        link.evaluate(0, 0),
        PacketVerdict::Deliver { after: MS(0), again_after: None, corruption: None }
    );
    assert_eq!(link.stats().corrupted, 1000, "an empty packet has nothing to corrupt");
}

#[test]
fn reordered_packets_do_not_delay_later_packets() {
    let fixed = LinkFaults { latency: Latency::Fixed(MS(2)), ..LinkFaults::default() };
    let mut link = link(LinkFaults { reorder: 0.25, reorder_by: MS(9), ..fixed });
    let delays: Vec<_> =
        verdicts(&mut link, 1000).into_iter().map(|verdict| delay(verdict).unwrap()).collect();
    let late = delays.iter().filter(|&&delay| delay == MS(11)).count();
    assert!((200..300).contains(&late), "{late}");
    assert_eq!(delays.iter().filter(|&&delay| delay == MS(2)).count(), 1000 - late);
    assert_eq!(link.stats().reordered, late as u64);
}

#[test]
fn bandwidth_limit_paces_packets_and_tail_drops() {
    let mut link = link(LinkFaults { bandwidth: Some(bandwidth(1_000_000, 3_000)), ..LinkFaults::default() });
    let at_once: Vec<_> = (0..4).map(|_| delay(link.evaluate(0, 1000))).collect();
    assert_eq!(at_once, [Some(MS(1)), Some(MS(2)), Some(MS(3)), None]);
    assert_eq!(link.stats().overflowed, 1);
    assert_eq!(link.evaluate(nanos(MS(1)) - 1, 1000), PacketVerdict::Overflowed);
    assert_eq!(delay(link.evaluate(nanos(MS(1)), 1000)), Some(MS(3)), "one has been sent");
    assert_eq!(delay(link.evaluate(nanos(MS(60)), 1000)), Some(MS(1)), "an idle link saves nothing up");
}

#[test]
fn lost_packets_take_no_bandwidth() {
    let bandwidth = Some(bandwidth(1_000_000, 3_000));
    let mut link = link(LinkFaults { bandwidth, drop: 1.0, ..LinkFaults::default() });
    verdicts(&mut link, 10);
    link.set_faults(LinkFaults { bandwidth, ..LinkFaults::default() });
    assert_eq!(delay(link.evaluate(10, 1000)), Some(MS(1)));
}

#[test]
fn bandwidth_limit_spreads_a_burst() {
    let latency = Latency::Uniform { min: MS(1), max: MS(9) };
    let bandwidth = Some(bandwidth(1_000_000, 30_000));
    let mut link = link(LinkFaults { latency, bandwidth, ..LinkFaults::default() });
    let burst: Vec<_> =
        link.evaluate_burst(0, [1000; 10]).into_iter().map(|verdict| delay(verdict).unwrap()).collect();
    assert!(burst.windows(2).all(|pair| pair[1] == pair[0] + MS(1)), "{burst:?}");
}

#[test]
fn packets_above_the_mtu_are_dropped() {
    let mut link = link(LinkFaults { mtu: Some(1300), ..LinkFaults::default() });
    assert_eq!(link.evaluate(0, 1301), PacketVerdict::TooLarge);
    assert_eq!(delay(link.evaluate(0, 1300)), Some(MS(0)));
    assert_eq!(link.stats().too_large, 1);
}

#[test]
fn extreme_times_do_not_panic() {
    let endless = LinkFaults {
        bandwidth: Some(bandwidth(1, u64::MAX)),
        reorder: 1.0,
        reorder_by: Duration::MAX,
        duplicate: 1.0,
        ..LinkFaults::default()
    };
    let mut link = link(endless);
    for _ in 0..3 {
        assert!(delay(link.evaluate(u64::MAX - 5, 1 << 40)).is_some());
    }
}

proptest! {
    /// Neither a temporary change of faults nor traffic on other links affects later verdicts.
    #[test]
    fn temporary_faults_do_not_shift_the_random_stream(from in 0..100u64, len in 0..100u64, drop in 0.0..=1.0, blocked: bool) {
        let mut plain = link(noisy());
        let mut changed = link(noisy());
        let mut busy = Link::new(1, "b", "a");
        for i in 0..250 {
            let during = (from..from + len).contains(&i);
            changed.set_faults(if during { LinkFaults { drop, ..stateful_faults() } } else { noisy() });
            changed.set_blocked(during && blocked);
            for _ in 0..i % 7 {
                busy.evaluate(i, 100);
            }
            let expected = plain.evaluate(i, 100);
            let verdict = changed.evaluate(i, 100);
            if during && blocked {
                prop_assert_eq!(verdict, PacketVerdict::Blocked);
            } else if !during {
                prop_assert_eq!(verdict, expected);
            }
        }
    }

    /// A burst consumes as many random values as its packets would if sent one by one.
    #[test]
    fn bursts_and_single_packets_consume_the_same_draws(lens in prop::collection::vec(1..1500usize, 1..64)) {
        let mut burst = link(noisy());
        let mut single = link(noisy());
        burst.evaluate_burst(0, lens.iter().copied());
        for &len in &lens {
            single.evaluate(0, len);
        }
        prop_assert_eq!(burst.stats(), single.stats());
        prop_assert_eq!(burst.evaluate(0, 100), single.evaluate(0, 100));
    }
}
