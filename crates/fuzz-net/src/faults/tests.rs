//! Tests of the TOML format of link faults, and of the latency distributions within wide tolerances.

use super::*;
use crate::random::RandomStream;
use proptest::prelude::*;

const MS: fn(u64) -> Duration = Duration::from_millis;

fn parse(text: &str) -> Result<LinkFaults, String> {
    toml::from_str(text).map_err(|error| error.message().to_owned())
}

fn samples(latency: &Latency) -> Vec<Duration> {
    let mut random = RandomStream::new(1, &["samples"]);
    let mut samples: Vec<_> = (0..20_000).map(|_| latency.sample(random.unit(), random.unit())).collect();
    samples.sort();
    samples
}

#[test]
fn empty_toml_gives_a_clean_link() {
    assert_eq!(parse("").unwrap(), LinkFaults::default());
    assert!(LinkFaults::default().is_clean());
    assert!(LinkFaults::default().fifo);
}

#[test]
fn faults_make_a_link_unclean_but_ordering_settings_do_not() {
    assert!(parse("fifo = false").unwrap().is_clean());
    assert!(parse("reorder_by = '1s'").unwrap().is_clean());
    for text in [
        "latency = '1ns'",
        "drop = 0.1",
        "burst_loss = { enter = 0.1, leave = 0.1 }",
        "duplicate = 0.1",
        "corrupt = 0.1",
        "reorder = 0.1",
        "bandwidth = { bytes_per_second = 1, queue_bytes = 2000 }",
        "mtu = 1200",
    ] {
        assert!(!parse(text).unwrap().is_clean(), "{text}");
    }
}

#[test]
fn latencies_are_read_in_every_form() {
    let latency = |text: &str| parse(&format!("latency = {text}")).unwrap().latency;
    assert_eq!(latency("'2ms'"), Latency::Fixed(MS(2)));
    assert_eq!(latency("{ fixed = '1s 5ms' }"), Latency::Fixed(MS(1005)));
    assert_eq!(
        latency("{ uniform = { min = '1ms', max = '3ms' } }"),
        Latency::Uniform { min: MS(1), max: MS(3) }
    );
    assert_eq!(
        latency("{ log_normal = { median = '3ms', sigma = 0.5, cap = '50ms' } }"),
        Latency::LogNormal { median: MS(3), sigma: 0.5, cap: MS(50) }
    );
    assert_eq!(
        latency("{ exponential = { min = '1ms', mean = '5ms', cap = '80ms' } }"),
        Latency::Exponential { min: MS(1), mean: MS(5), cap: MS(80) }
    );
}

#[test]
fn link_faults_round_trip_through_toml_and_json() {
    for latency in [
        Latency::Fixed(MS(2)),
        Latency::Uniform { min: MS(1), max: MS(3) },
        Latency::LogNormal { median: MS(3), sigma: 0.5, cap: MS(50) },
        Latency::Exponential { min: MS(0), mean: MS(5), cap: MS(80) },
    ] {
        let faults = LinkFaults {
            latency,
            drop: 0.02,
            burst_loss: Some(GilbertElliott { enter: 0.01, leave: 0.25, drop: 0.9 }),
            duplicate: 0.5,
            corrupt: 0.03,
            reorder: 0.04,
            reorder_by: MS(7),
            bandwidth: Some(Bandwidth { bytes_per_second: NonZeroU64::MIN, queue_bytes: 1300 }),
            mtu: Some(1300),
            fifo: false,
        };
        assert_eq!(parse(&toml::to_string(&faults).unwrap()), Ok(faults.clone()));
        assert_eq!(serde_json::from_value(serde_json::to_value(&faults).unwrap()).ok(), Some(faults));
    }
}

#[test]
fn disabled_optional_faults_are_not_serialized() {
    let json = serde_json::to_value(LinkFaults::default()).unwrap();
    for absent in ["burst_loss", "bandwidth", "mtu"] {
        assert_eq!(json.get(absent), None);
    }
}

#[test]
fn burst_loss_drops_every_packet_by_default() {
    let faults = parse("burst_loss = { enter = 0.01, leave = 0.25 }").unwrap();
    assert_eq!(faults.burst_loss, Some(GilbertElliott { enter: 0.01, leave: 0.25, drop: 1.0 }));
}

#[test]
fn display_lists_enabled_faults() {
    assert_eq!(LinkFaults::default().to_string(), "0ns, 0 % dropped");
    let faults = parse(
        "latency = '2ms'\ndrop = 0.5\nburst_loss = { enter = 0.1, leave = 0.3 }\nduplicate = 0.25\nreorder = 0.125
        mtu = 1300\nbandwidth = { bytes_per_second = 5, queue_bytes = 2000 }",
    );
    assert_eq!(
        faults.unwrap().to_string(),
        "2ms, 50 % dropped, 100 % dropped in bursts over 25.0 % of the time, 25 % duplicated, \
         12.5 % delayed by another 5ms, limited to 5 bytes/s with a queue of 2000 bytes, MTU 1300 bytes"
    );
}

#[test]
fn out_of_range_values_are_rejected_with_a_hint() {
    for (text, hint) in [
        ("drop = 2", "invalid probability 2: expected a number from 0 to 1"),
        ("duplicate = -0.1", "invalid probability -0.1"),
        ("drop = nan", "invalid probability NaN"),
        ("latency = 'soon'", "invalid duration \"soon\""),
        ("latency = '2h'", "latency 2h exceeds the limit of 1h"),
        ("latency = { uniform = { min = '1s', max = '2h' } }", "limit of 1h"),
        ("latency = 3", "expected a latency: \"2ms\", or a table with one of `fixed`"),
        (
            "latency = { normal = 1 }",
            "unknown variant `normal`, expected one of `fixed`, `uniform`, `log_normal`",
        ),
        ("latency = { uniform = { min = '3ms', max = '1ms' } }", "min 3ms must not be above max 1ms"),
        ("latency = { uniform = { min = '3ms' } }", "missing field `max`"),
        ("latency = { uniform = { min = '1ms', max = '2ms', mean = '1ms' } }", "unknown field `mean`"),
        (
            "latency = { log_normal = { median = '3ms', sigma = -1.0, cap = '9ms' } }",
            "sigma -1 must be 0 or more",
        ),
        (
            "latency = { log_normal = { median = '3ms', sigma = inf, cap = '9ms' } }",
            "sigma inf must be 0 or more",
        ),
        (
            "latency = { log_normal = { median = '3ms', sigma = 0.5, cap = '1ms' } }",
            "cap 1ms must not be below the median 3ms",
        ),
        (
            "latency = { exponential = { mean = '3ms', cap = '1ms' } }",
            "cap 1ms must not be below the sum of min 0s and mean 3ms",
        ),
        ("latency = { exponential = { mean = '3ms' } }", "missing field `cap`"),
        ("corrupt = 1.5", "invalid probability 1.5"),
        ("reorder = -1", "invalid probability -1"),
        ("reorder_by = '2h'", "latency 2h exceeds the limit of 1h"),
        ("mtu = 1199", "`mtu` is 1199, but QUIC needs at least 1200"),
        ("mtu = -1", "invalid value"),
        ("burst_loss = { enter = 2, leave = 0.1 }", "invalid probability 2"),
        ("burst_loss = { enter = 0.1, leave = 0 }", "`leave` must be above 0"),
        ("burst_loss = { enter = 0.1 }", "missing field `leave`"),
        ("burst_loss = { enter = 0.1, leave = 0.1, loss = 1 }", "unknown field `loss`"),
        ("bandwidth = { bytes_per_second = 0, queue_bytes = 9000 }", "`bytes_per_second` must be above 0"),
        ("bandwidth = { bytes_per_second = 9, queue_bytes = 100 }", "`queue_bytes` is 100, but"),
        ("bandwidth = { bytes_per_second = 9 }", "missing field `queue_bytes`"),
        ("loss = 0.1", "unknown field `loss`, expected one of `latency`, `drop`, `burst_loss`, `duplicate`"),
    ] {
        let message = parse(text).unwrap_err();
        assert!(message.contains(hint), "{text}: {message}");
    }
}

#[test]
fn uniform_latencies_fill_their_range_evenly() {
    let samples = samples(&Latency::Uniform { min: MS(10), max: MS(20) });
    let quantile = |percent: usize| samples[samples.len() * percent / 100].as_secs_f64() * 1000.0;
    assert!(samples[0] >= MS(10) && samples[samples.len() - 1] <= MS(20));
    for (percent, expected) in [(10, 11.0), (50, 15.0), (90, 19.0)] {
        assert!((quantile(percent) - expected).abs() < 0.2, "{percent} %: {}", quantile(percent));
    }
}

#[test]
fn log_normal_latencies_have_their_median_tail_and_cap() {
    let samples = samples(&Latency::LogNormal { median: MS(10), sigma: 0.5, cap: MS(40) });
    let quantile = |permille: usize| samples[samples.len() * permille / 1000].as_secs_f64() * 1000.0;
    assert!((quantile(500) - 10.0).abs() < 0.3, "{}", quantile(500));
    // The 95th percentile is exp(1.645 * 0.5) times the median.
    assert!((quantile(950) - 22.8).abs() < 1.0, "{}", quantile(950));
    assert_eq!(samples[samples.len() - 1], MS(40));
}

#[test]
fn a_log_normal_latency_without_spread_is_fixed() {
    assert!(
        samples(&Latency::LogNormal { median: MS(3), sigma: 0.0, cap: MS(9) }).iter().all(|&s| s == MS(3))
    );
}

#[test]
fn exponential_latencies_have_their_mean_tail_and_cap() {
    let samples = samples(&Latency::Exponential { min: MS(2), mean: MS(8), cap: MS(60) });
    let milliseconds = |latency: &Duration| latency.as_secs_f64() * 1000.0;
    let mean = samples.iter().map(milliseconds).sum::<f64>() / samples.len() as f64;
    assert!((mean - 10.0).abs() < 0.3, "{mean}");
    // The 90th percentile is ln(10) times the mean above the minimum.
    let p90 = milliseconds(&samples[samples.len() * 9 / 10]);
    assert!((p90 - 20.4).abs() < 0.8, "{p90}");
    assert!(samples[0] >= MS(2) && samples[0] < MS(2) + MS(1) / 10, "{:?}", samples[0]);
    assert_eq!(samples[samples.len() - 1], MS(60));
}

proptest! {
    #[test]
    fn sampling_never_panics_or_exceeds_the_bound(a: Duration, b: Duration, sigma: f64, u1 in 0.0..1.0, u2 in 0.0..1.0) {
        let uniform = Latency::Uniform { min: a, max: b };
        prop_assert!(uniform.sample(u1, u2) <= a.max(b).min(LATENCY_MAX));
        let log_normal = Latency::LogNormal { median: a, sigma, cap: b };
        prop_assert!(log_normal.sample(u1, u2) <= b.min(LATENCY_MAX));
        let exponential = Latency::Exponential { min: a, mean: a, cap: b };
        prop_assert!(exponential.sample(u1, u2) <= b.min(LATENCY_MAX));
    }
}
