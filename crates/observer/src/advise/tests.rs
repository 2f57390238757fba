//! The cheapest comes first, the number of probes follows from what is asked, and a run tells a choice that will do from one
//! that will not.

use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_fuzz_net::{Latency, LinkFaults, Scenario};

use super::{Probed, Question};
use crate::metrics::Rate;
use crate::predict::{DelaySamples, LatencyFit};

/// Every packet takes 20 ms.
fn question(fresh: f64) -> Question {
    let latency = Latency::Fixed(Duration::from_millis(20));
    let links = LinkFaults { latency, ..LinkFaults::default() };
    Question {
        fresh,
        after: Duration::from_millis(5),
        members: 4,
        named: "node",
        copies_min: 3,
        guarantees: None,
        scenario: Scenario::steady("slow", Duration::from_secs(10), links),
    }
}

#[test]
fn fewer_copies_are_cheaper_then_fewer_answers_then_the_shorter_latency() {
    // Writes are slow in this fit: waiting for one more of them costs more than for one more read.
    let disks = DelaySamples::from_fit(&LatencyFit::published()[1], 1);
    let candidates = question(0.9).candidates(&disks).unwrap();
    let choices: Vec<[u8; 3]> = candidates.iter().map(|it| [it.n, it.r, it.w]).collect();
    assert_eq!(choices[..4], [[3, 1, 1], [3, 2, 1], [3, 1, 2], [3, 3, 1]]);
    assert_eq!(choices.len(), 6 + 10, "R + W is at most N + 1, and N at most the members");
    assert!(choices.is_sorted_by_key(|[n, r, w]| (*n, r + w)));
    let overlapping = candidates.iter().filter(|it| it.r + it.w > it.n);
    assert!(overlapping.clone().count() > 0 && overlapping.into_iter().all(|it| it.predicted == 1.0));
    assert!(candidates[0].predicted < 0.9, "{candidates:?}");
}

#[test]
fn there_are_enough_probes_to_show_what_is_asked_with_a_few_stale() {
    for fresh in [0.9, 0.99, 0.999, 0.9999] {
        let question = question(fresh);
        let probes = question.probes();
        assert!(Rate::new(probes, probes).low > fresh);
        assert!(Rate::new(probes - 3, probes).low > fresh, "{probes}");
        assert!(question.runs() >= 10);
    }
    assert!(question(0.999).probes() > 2995);
}

#[test]
fn a_run_tells_what_will_do_from_what_will_not() {
    let question = question(0.9);
    let probed = |choice| {
        let mut probed = Probed::default();
        for seed in 1..=2 {
            probed.add(&question.run(choice, seed).unwrap(), false);
        }
        (probed.fresh(), probed.unanswered)
    };
    let (one, unanswered) = probed([3, 1, 1]);
    assert!(one.n > 50 && one.high < 0.9, "a read 5 ms after misses what takes 20: {one:?}");
    assert_eq!(unanswered, 0);
    let (overlapping, _) = probed([3, 2, 2]);
    assert_eq!(overlapping.rate, Some(1.0), "{overlapping:?}");
}

#[test]
fn in_a_session_one_answer_will_do_and_reads_pay_for_it() {
    let (question, mut probed) =
        (Question { guarantees: Some(Guarantees::READ_YOUR_WRITES), ..question(0.9) }, Probed::default());
    probed.add(&question.run([3, 1, 1], 1).unwrap(), true);
    assert_eq!(probed.fresh().rate, Some(1.0));
    assert!(probed.read_p99_ms() >= Some(40.0), "{probed:?}");
}
