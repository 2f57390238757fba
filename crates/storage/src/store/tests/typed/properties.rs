//! Properties of typed keys under random schedules: late and repeated messages, exchanges, restarts, a restored
//! disk and purges.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;

/// The most commands in a schedule. Each increment has two bits of an `i64` to itself.
const COMMANDS_MAX: usize = 30;

#[derive(Debug, Clone)]
enum Step {
    Run(Command),
    Deliver(Index),
    Exchange,
    Purge,
    Restart,
    /// Restarts replica `A` after a clean shutdown, during which a backup may be taken.
    CleanRestart {
        takes_backup: bool,
    },
    Fold,
    /// Replaces the disk of replica `A` with its backup, and takes a new backup.
    Restore,
    Backup,
}

/// A set of commands, as a bit for each position in the log.
type CommandSet = u32;

/// A command of the schedule, and the commands that its coordinator had observed.
struct LoggedCommand {
    position: usize,
    command: Command,
    observed: CommandSet,
}

impl LoggedCommand {
    const fn has_observed(&self, other: &Self) -> bool {
        self.observed >> other.position & 1 == 1
    }
}

fn schedules(commands: impl Strategy<Value = Command>) -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = prop_oneof![
        8 => commands.prop_map(Step::Run),
        5 => any::<Index>().prop_map(Step::Deliver),
        3 => Just(Step::Exchange),
        3 => Just(Step::Purge),
        2 => any::<bool>().prop_map(|takes_backup| Step::CleanRestart { takes_backup }),
        4 => Just(Step::Fold),
        3 => select(vec![Step::Restart, Step::Backup, Step::Restore]),
    ];
    vec((A..=C, step), 5..60)
}

fn any_command() -> impl Strategy<Value = Command> {
    (select(vec!["x", "y"]), prop::option::of(1..80_u64), any::<Index>()).prop_map(
        |(name, time_ms, index)| {
            *index.get(&[
                Set("7", time_ms),
                Increment(1),
                Add(name),
                Remove(name),
                SetField(name, "7"),
                IncrementField(name, 1),
                RemoveField(name),
                Expire(time_ms),
                Delete,
            ])
        },
    )
}

/// Plays a schedule until the replicas have converged. Returns the replicas, the commands, and the
/// state that each write produced.
///
/// Every write reaches another replica in the end, even if a restore has removed it from its coordinator.
fn play(schedule: Vec<(usize, Step)>) -> (Replicas, Vec<LoggedCommand>, Vec<Arc<KeyState>>) {
    let mut replicas = Replicas::after(&[]);
    let mut log = Vec::new();
    let mut messages: Vec<(Arc<KeyState>, CommandSet)> = Vec::new();
    // For each replica: the commands that it has observed, and those that its record of the key reflects.
    let mut observed: [CommandSet; 3] = [0; 3];
    let mut recorded = observed;
    let mut backup = (replicas.copy_disk(A), 0, 0);
    for (replica, step) in schedule {
        replicas.now_ms += 1;
        let position = log.len();
        match step {
            Step::Run(command) if position < COMMANDS_MAX => {
                let command = if command == Increment(1) { Increment(1 << (2 * position)) } else { command };
                log.push(LoggedCommand { position, command, observed: observed[replica] });
                recorded[replica] |= 1 << position;
                messages.push((replicas.run(replica, command).state, recorded[replica]));
            }
            Step::Deliver(index) if !messages.is_empty() => {
                let (state, commands) = index.get(&messages);
                replicas.deliver(state, replica);
                recorded[replica] |= commands;
            }
            Step::Run(_) | Step::Deliver(_) => {}
            Step::Exchange => {
                let other = (replica + 1) % 3;
                replicas.exchange(replica, other);
                for sets in [&mut observed, &mut recorded] {
                    sets[replica] |= sets[other];
                    sets[other] = sets[replica];
                }
            }
            Step::Purge => {
                let before = replicas.state(replica);
                replicas.purge(replica);
                // A purge can write a tombstone, which is replicated like every other write.
                let after = replicas.state(replica);
                if !before.context().includes(after.context()) {
                    messages.push((after, recorded[replica]));
                }
            }
            Step::Restart => replicas.restart(replica, replicas.copy_disk(replica)),
            Step::CleanRestart { takes_backup } => {
                let disk = replicas.restart_cleanly(A);
                if takes_backup {
                    backup = (disk, observed[A], recorded[A]);
                }
            }
            Step::Fold => {
                replicas.fold(A);
                messages.push((replicas.state(A), recorded[A]));
            }
            Step::Backup => backup = (replicas.copy_disk(A), observed[A], recorded[A]),
            Step::Restore => {
                replicas.restart(A, backup.0);
                backup.0 = replicas.copy_disk(A);
                (observed[A], recorded[A]) = (backup.1, backup.2);
            }
        }
        for replica in [A, B, C] {
            observed[replica] |= recorded[replica];
            if replicas.state(replica).siblings().is_empty() {
                recorded[replica] = 0;
            }
        }
    }
    let states: Vec<_> = messages.into_iter().map(|(state, _)| state).collect();
    states.iter().for_each(|state| replicas.deliver(state, B));
    replicas.converge();
    assert_eq!([replicas.value(A), replicas.value(B)], [replicas.value(C), replicas.value(C)]);
    (replicas, log, states)
}

proptest! {
    #[test]
    fn a_partial_read_agrees_with_a_full_read(schedule in schedules(any_command()), now_ms in 0..90_u64) {
        let (_, _, states) = play(schedule);
        let mut merged = KeyState::default();
        for state in states {
            merged.merge(&state);
            let full = TypedKey::at(&merged, now_ms);
            let partial = TypedKey::partial_at(&merged, now_ms, |name| name == "x");
            let value_type = |key: &TypedKey| key.iter().next().map(|(name, _)| std::mem::discriminant(name));
            prop_assert_eq!(value_type(&partial), value_type(&full));
            for name in [EntryName::String, EntryName::Member("x".into()), EntryName::Field("x".into())] {
                prop_assert_eq!(partial.get(&name), full.get(&name));
            }
        }
    }

    #[test]
    fn a_set_has_exactly_the_adds_that_no_removal_observed(
        schedule in schedules(select(vec![Add("x"), Add("x"), Add("y"), Remove("x"), Remove("y"), Delete])),
    ) {
        let (replicas, log, _) = play(schedule);
        let is_present = |&member: &&'static str| {
            let removals = || log.iter().filter(|logged| [Remove(member), Delete].contains(&logged.command));
            let mut adds = log.iter().filter(|logged| logged.command == Add(member));
            adds.any(|add| !removals().any(|removal| removal.has_observed(add)))
        };
        prop_assert_eq!(replicas.value(A), Vec::from_iter(["x", "y"].into_iter().filter(is_present)));
    }

    #[test]
    fn an_increment_counts_once_unless_a_reset_discards_it(
        schedule in schedules(prop_oneof![10 => Just(Increment(1)), 1 => select(vec![Delete, Set("0", None)])]),
    ) {
        let (replicas, log, _) = play(schedule);
        let total: i64 = replicas.value(A).first().map_or(0, |text| text.parse().unwrap());
        let (increments, resets): (Vec<_>, Vec<_>) =
            log.iter().partition(|logged| matches!(logged.command, Increment(_)));
        for increment in increments {
            let times = total >> (2 * increment.position) & 3;
            let must_count = resets.iter().all(|reset| increment.has_observed(reset));
            let may_count = !resets.iter().any(|reset| reset.has_observed(increment));
            prop_assert!((must_count.into()..=i64::from(may_count)).contains(&times), "{}", increment.position);
        }
    }

    #[test]
    fn typed_states_form_a_semilattice(schedule in schedules(any_command())) {
        let join = |one: &KeyState, other: &KeyState| {
            let mut joined = one.clone();
            assert_eq!(joined.merge(other).reused_dots, []);
            joined
        };
        for states in play(schedule).2.windows(3) {
            let [a, b, c] = [0, 1, 2].map(|index| &*states[index]);
            prop_assert_eq!(&join(a, a), a);
            prop_assert_eq!(join(a, b), join(b, a));
            prop_assert_eq!(join(&join(a, b), c), join(a, &join(b, c)));
        }
    }

    #[test]
    fn an_expired_key_leaves_no_record(schedule in schedules(any_command())) {
        let (mut replicas, ..) = play(schedule);
        replicas.run(A, Expire(Some(100)));
        replicas.now_ms = 100;
        replicas.converge_and_purge();
        prop_assert!(replicas.stores.iter().all(Store::is_empty));
    }
}
