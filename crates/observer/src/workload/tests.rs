//! Tests that plans are reproducible, and follow their rate, shares and key distribution.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, OperationKind};

use super::{
    ArrivalProcess, ContextSource, KeyDistribution, PlannedKey, ValueSize, Workload, WorkloadError,
    WorkloadKeys, WorkloadKeysError, WorkloadPlan, YcsbWorkload,
};

const PLANNED: usize = 20_000;

type PlannedOperation = super::PlannedOperation<PlannedKey>;

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|key| key.to_string()).collect()
}

fn workload() -> Workload {
    Workload {
        clients: 8,
        rate: 1000.0,
        arrivals: ArrivalProcess::Poisson,
        reads: 0.6,
        deletes: 0.1,
        context_share: 0.5,
        consistency: vec![(ConsistencyLevel::One, 3.0), (ConsistencyLevel::Quorum, 1.0)],
        ..Workload::new(WorkloadKeys::uniform(numbered(256)).unwrap(), 42)
    }
}

fn planned(workload: Workload) -> Vec<PlannedOperation> {
    workload.plan().unwrap().take(PLANNED).collect()
}

fn share(plan: &[PlannedOperation], wanted: impl Fn(&PlannedOperation) -> bool) -> f64 {
    plan.iter().filter(|op| wanted(op)).count() as f64 / plan.len() as f64
}

fn near(left: f64, right: f64, tolerance: f64) {
    assert!((left - right).abs() <= tolerance, "{left} is not {right} within {tolerance}");
}

/// Returns the key of an operation from a plan without inserts.
fn name(operation: &PlannedOperation) -> &str {
    match &operation.key {
        PlannedKey::Named(name) => name,
        PlannedKey::Existing(_) | PlannedKey::New => panic!("{operation:?}"),
    }
}

/// Returns how often each key was drawn, most frequent first.
fn popularity(keys: WorkloadKeys) -> Vec<(usize, String)> {
    let mut drawn: BTreeMap<String, usize> = BTreeMap::new();
    for operation in planned(Workload { keys, ..workload() }) {
        *drawn.entry(name(&operation).to_owned()).or_default() += 1;
    }
    let mut drawn: Vec<_> = drawn.into_iter().map(|(key, count)| (count, key)).collect();
    drawn.sort_unstable_by(|left, right| right.cmp(left));
    drawn
}

#[test]
fn same_seed_gives_same_plan() {
    assert_eq!(planned(workload()), planned(workload()));
    assert_ne!(planned(workload())[..10], planned(Workload { seed: 43, ..workload() })[..10]);
}

#[test]
fn plans_that_differ_in_one_setting_agree_in_the_others() {
    let other = Workload { reads: 0.1, consistency: vec![(ConsistencyLevel::All, 1.0)], ..workload() };
    let other = Workload { arrivals: ArrivalProcess::Fixed, context_share: 0.0, ..other };
    for (left, right) in planned(workload()).iter().zip(planned(other)) {
        assert_eq!((left.session, &left.key), (right.session, &right.key));
    }
}

#[test]
fn rates_and_shares_are_kept() {
    let plan = planned(workload());
    let seconds = plan.last().unwrap().intended.as_secs_f64();
    near(PLANNED as f64 / seconds, 1000.0, 50.0);
    near(share(&plan, |op| op.kind == OperationKind::Get), 0.6, 0.02);
    near(share(&plan, |op| op.kind == OperationKind::Delete), 0.04, 0.01);
    near(share(&plan, |op| op.kind == OperationKind::Put && op.basis == ContextSource::Read), 0.18, 0.02);
    near(share(&plan, |op| op.level == ConsistencyLevel::One), 0.75, 0.02);
    for session in 0..8 {
        near(share(&plan, |op| op.session == session), 0.125, 0.02);
    }
    assert!(plan.iter().all(|op| op.basis == ContextSource::Read || op.kind != OperationKind::Delete));
    assert!(plan.iter().all(|op| op.basis == ContextSource::Blind || op.kind != OperationKind::Get));
}

#[test]
fn poisson_gaps_are_exponential_and_fixed_gaps_are_constant() {
    let gaps = |arrivals| {
        let plan = planned(Workload { arrivals, ..workload() });
        let times: Vec<Duration> = plan.iter().map(|op| op.intended).collect();
        times.windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64()).collect::<Vec<f64>>()
    };
    let poisson = gaps(ArrivalProcess::Poisson);
    let mean = poisson.iter().sum::<f64>() / poisson.len() as f64;
    let variance = poisson.iter().map(|gap| (gap - mean) * (gap - mean)).sum::<f64>() / poisson.len() as f64;
    near(mean, 0.001, 0.000_05);
    near(variance.sqrt() / mean, 1.0, 0.05);
    assert!(gaps(ArrivalProcess::Fixed).iter().all(|gap| (gap - 0.001).abs() < 1e-8));
}

#[test]
fn written_values_are_unique_and_name_their_session() {
    let plan = planned(workload());
    let puts: Vec<_> = plan.iter().filter(|op| op.kind == OperationKind::Put).collect();
    let values: BTreeSet<&String> = puts.iter().filter_map(|op| op.value.as_ref()).collect();
    assert_eq!(values.len(), puts.len());
    assert!(puts.iter().all(|op| op.value.as_ref().unwrap().starts_with(&format!("s{}-", op.session))));
    assert!(plan.iter().all(|op| op.value.is_some() == (op.kind == OperationKind::Put)));
}

#[test]
fn zipf_keys_are_skewed_and_scrambled() {
    let zipf = |keys, theta, seed| {
        WorkloadKeys::distributed(vec![numbered(keys)], KeyDistribution::Zipf { theta, seed })
    };
    let drawn = popularity(zipf(1000, 0.99, 1).unwrap());
    // The generalized harmonic number of 1000 at 0.99 is about 7.73, so the first key gets 12.9 % and the
    // second half of that.
    near(drawn[0].0 as f64 / PLANNED as f64, 0.129, 0.01);
    near(drawn[1].0 as f64 / PLANNED as f64, 0.065, 0.008);
    let top: Vec<usize> = drawn[..10].iter().map(|(_, key)| key.parse().unwrap()).collect();
    assert!(top.iter().any(|&key| key > 500) && !top.is_sorted(), "popular keys are anywhere: {top:?}");

    let other = popularity(zipf(1000, 0.99, 2).unwrap());
    assert_ne!(drawn[0].1, other[0].1);
    let even = popularity(zipf(100, 0.0, 1).unwrap());
    assert!(even.len() == 100 && even[0].0 < 270 && even[99].0 > 140, "{even:?}");
    assert_eq!(zipf(2, -1.0, 0).unwrap_err(), WorkloadKeysError::Theta(-1.0));
}

#[test]
fn distributed_keys_load_all_preference_lists_equally() {
    // Lists of 1 and 63 keys: each gets half of the operations.
    let groups = vec![numbered(1), numbered(64)[1..].to_vec()];
    let drawn = popularity(WorkloadKeys::distributed(groups, KeyDistribution::Uniform).unwrap());
    assert_eq!((drawn.len(), drawn[0].1.as_str()), (64, "0"));
    near(drawn[0].0 as f64 / PLANNED as f64, 0.5, 0.02);
}

#[test]
fn clustered_keys_stay_on_the_chosen_preference_lists() {
    let groups: Vec<Vec<String>> = numbered(256).chunks(64).map(<[String]>::to_vec).collect();
    let keys = WorkloadKeys::clustered(groups.clone(), &[1, 3], KeyDistribution::Zipfian).unwrap();
    let drawn = popularity(keys);
    let lists: BTreeSet<usize> = drawn.iter().map(|(_, key)| key.parse::<usize>().unwrap() / 64).collect();
    assert_eq!(lists, BTreeSet::from([1, 3]));

    let error_of = |chosen: &[usize]| {
        WorkloadKeys::clustered(groups.clone(), chosen, KeyDistribution::Uniform).unwrap_err()
    };
    assert_eq!(error_of(&[]), WorkloadKeysError::NoGroups);
    assert_eq!(
        error_of(&[4]).to_string(),
        "preference list 4 does not exist; the cluster has 4 lists, numbered from 0"
    );
    assert_eq!(error_of(&[2, 2]), WorkloadKeysError::ChosenTwice { chosen: 2 });
}

/// Returns a plan of 2000 probes, which is ten rounds of the strata, for 8 sessions and 10 keys.
fn probes() -> Vec<PlannedOperation> {
    let probe = Some(Duration::ZERO..=Duration::from_millis(200));
    let keys = WorkloadKeys::uniform(numbered(10)).unwrap();
    let workload = Workload { probe, keys, write_consistency: Some(ConsistencyLevel::All), ..workload() };
    workload.plan().unwrap().take(2000).collect()
}

#[test]
fn probe_delays_cover_their_range_and_are_dense_near_zero() {
    let delays = Vec::from_iter(probes().iter().map(|probe| probe.then_read.unwrap().after));
    for stratum in 1..=200_u64 {
        let end = Duration::from_nanos(25 * stratum.pow(3));
        assert_eq!(delays.iter().filter(|&&delay| delay <= end).count() as u64, 10 * stratum);
    }
    let order: Vec<Duration> = probes()[..200].iter().map(|it| it.then_read.unwrap().after).collect();
    assert!(!order.is_sorted());
    assert_eq!(probes(), probes());
}

#[test]
fn probe_key_has_one_writer_and_one_reader() {
    let plan = probes();
    let sessions = |probe: &PlannedOperation| (probe.session, probe.then_read.unwrap().session);
    let mut by_key: BTreeMap<&str, BTreeSet<(u32, u32)>> = BTreeMap::new();
    for probe in &plan {
        by_key.entry(name(probe)).or_default().insert(sessions(probe));
        assert_eq!(
            (probe.kind, probe.basis, probe.write_level),
            (OperationKind::Put, ContextSource::Cached, ConsistencyLevel::All)
        );
    }
    // Four pairs have two keys each; two keys are left over.
    assert_eq!(by_key.len(), 8);
    assert!(by_key.values().all(|pairs| pairs.len() == 1), "{by_key:?}");
    assert!(plan[..4].iter().map(sessions).eq([(0, 1), (2, 3), (4, 5), (6, 7)]));
    assert!(plan[..4].iter().zip(&plan[4..8]).all(|(first, second)| first.key != second.key));
}

/// Returns the fractions of reads, updates, inserts and read-modify-writes.
fn shares_of(ycsb: YcsbWorkload) -> [f64; 4] {
    let keys = WorkloadKeys::records("key", 100, KeyDistribution::Latest).unwrap();
    let plan = planned(ycsb.apply_to(Workload::new(keys, 3)));
    let update = |op: &PlannedOperation, basis| {
        op.kind == OperationKind::Put && op.key != PlannedKey::New && op.basis == basis
    };
    [
        share(&plan, |op| op.kind == OperationKind::Get),
        share(&plan, |op| update(op, ContextSource::Cached)),
        share(&plan, |op| op.key == PlannedKey::New),
        share(&plan, |op| update(op, ContextSource::Read)),
    ]
}

#[test]
fn core_workloads_have_their_mixes() {
    let near = |ycsb, wanted: [f64; 4]| {
        let found = shares_of(ycsb);
        wanted.iter().zip(found).for_each(|(wanted, found)| near(found, *wanted, 0.01));
        assert!(ycsb.apply_to(workload()).preload);
    };
    near(YcsbWorkload::A, [0.5, 0.5, 0.0, 0.0]);
    near(YcsbWorkload::B, [0.95, 0.05, 0.0, 0.0]);
    near(YcsbWorkload::C, [1.0, 0.0, 0.0, 0.0]);
    near(YcsbWorkload::D, [0.95, 0.0, 0.05, 0.0]);
    near(YcsbWorkload::F, [0.5, 0.0, 0.0, 0.5]);
}

#[test]
fn inserted_keys_are_known_before_the_run() {
    let keys = WorkloadKeys::records("key", 100, KeyDistribution::Latest).unwrap();
    let workload = YcsbWorkload::D.apply_to(Workload::new(keys, 3));
    let until = Duration::from_secs(10);
    let inserted = workload.clone().plan().unwrap().inserted(until);
    let records = workload.clone().plan().unwrap().records(until);
    let plan = workload.plan().unwrap().take_while(|op| op.intended < until);
    let puts = plan.filter(|op| op.kind == OperationKind::Put).map(|put| put.choose_key(&records).0.key);
    assert_eq!(inserted, puts.collect::<Vec<_>>());
    assert_eq!(inserted.first().map(String::as_str), Some("key100"));
}

#[test]
fn ramp_raises_the_rate_linearly() {
    for arrivals in [ArrivalProcess::Poisson, ArrivalProcess::Fixed] {
        let ramp = Duration::from_secs(8);
        let plan = planned(Workload { arrivals, ramp, ..workload() });
        let due_in = |second: u64| {
            let within = |op: &&PlannedOperation| op.intended.as_secs() == second;
            plan.iter().filter(within).count() as f64
        };
        // The final rate is 1000 per second, so the second from s to s + 1 has (s + 1/2) / 8 of that.
        for second in [0, 3, 7] {
            let wanted = 1000.0 * (second as f64 + 0.5) / 8.0;
            near(due_in(second), wanted, 4.0 * wanted.sqrt());
        }
        near(due_in(12), 1000.0, 130.0);
        assert!(plan.is_sorted_by_key(|op| op.intended));
    }
}

#[test]
fn sessions_of_a_closed_loop_have_plans_of_their_own() {
    let arrivals = ArrivalProcess::Closed { think: Duration::ZERO };
    let plan = Workload { arrivals, ..workload() }.plan().unwrap();
    let of = |session| plan.for_session(session).take(PLANNED).collect::<Vec<_>>();
    assert_eq!(of(3), of(3));
    assert!(of(3).iter().all(|op| op.session == 3 && op.intended == Duration::ZERO));
    near(share(&of(3), |op| op.kind == OperationKind::Get), 0.6, 0.02);
    let same = of(3).iter().zip(of(4)).filter(|(left, right)| left.key == right.key).count();
    near(same as f64 / PLANNED as f64, 1.0 / 256.0, 0.003);
}

#[test]
fn value_sizes_do_not_affect_other_draws() {
    let sized = planned(Workload { value_bytes: ValueSize::Uniform(10, 20), ..workload() });
    let puts = |op: &&PlannedOperation| op.kind == OperationKind::Put;
    assert!(sized.iter().filter(puts).all(|op| (10..=20).contains(&op.value_bytes)));
    let plain = sized.into_iter().map(|op| PlannedOperation { value_bytes: 0, ..op });
    assert_eq!(plain.collect::<Vec<_>>(), planned(workload()));
}

#[test]
fn invalid_workloads_are_rejected_with_specific_errors() {
    let error_of = |change: fn(&mut Workload)| {
        let mut changed = workload();
        change(&mut changed);
        changed.plan().map(|_: WorkloadPlan| ()).unwrap_err().to_string()
    };
    assert_eq!(error_of(|w| w.clients = 0), "a workload needs at least one client");
    fn closed(w: &mut Workload) {
        w.arrivals = ArrivalProcess::Closed { think: Duration::ZERO };
    }
    let closed_probe = |w: &mut Workload| (closed(w), w.probe = Some(Duration::ZERO..=Duration::ZERO)).1;
    assert!(error_of(closed_probe).starts_with("the probe workload cannot run in a closed loop"));
    let closed_inserts = |w: &mut Workload| (closed(w), w.insert_share = 0.5).1;
    assert!(error_of(closed_inserts).starts_with("a workload with inserts cannot run in a closed loop"));
    assert!(error_of(|w| w.insert_share = 0.5).starts_with(
        "the workload inserts new keys, but is configured \
            with a fixed set of keys"
    ));
    let alone = |w: &mut Workload| (w.clients, w.probe) = (1, Some(Duration::ZERO..=Duration::ZERO));
    assert_eq!(error_of(alone), "probes need at least two clients: a writer and a reader");
    assert_eq!(error_of(|w| w.rate = 0.0), "the rate must be above 0 operations per second, not 0");
    assert_eq!(error_of(|w| w.reads = 1.5), "the share of reads must be between 0 and 1, not 1.5");
    assert_eq!(error_of(|w| w.deletes = f64::NAN), "the share of deletes must be between 0 and 1, not NaN");
    assert_eq!(error_of(|w| w.consistency.clear()), "a workload needs at least one consistency level");
    assert_eq!(error_of(|w| w.consistency[1].1 = 0.0), "the weight of level quorum must be above 0, not 0");
    assert_eq!(WorkloadKeys::uniform(Vec::new()).unwrap_err(), WorkloadKeysError::NoKeys { group: 0 });
    let error: WorkloadError = WorkloadKeysError::NoGroups.into();
    assert_eq!(error.to_string(), "there are no preference lists to choose keys from");
}
