//! Both are held against the standard library's.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::{SortedMap, SortedSet};

#[derive(Debug, Clone)]
enum Step {
    Insert(u8, u8),
    /// So many keys in order, beyond all others.
    Append(u8),
    Add(u8),
    Remove(u8),
    PopFirst,
    KeepMultiplesOf(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..120_u8;
    prop_oneof![
        20 => (key(), any::<u8>()).prop_map(|(key, value)| Step::Insert(key, value)),
        1 => (0..20_u8).prop_map(Step::Append),
        10 => key().prop_map(Step::Add),
        15 => key().prop_map(Step::Remove),
        5 => Just(Step::PopFirst),
        1 => (1..9_u8).prop_map(Step::KeepMultiplesOf),
    ]
}

/// The same code for either map; what it returns is compared.
macro_rules! take {
    ($map:ident, $step:expr) => {
        match *$step {
            Step::Insert(key, value) => $map.insert(key, value),
            Step::Append(count) => {
                let last = $map.last_key_value().map_or(0, |(key, _)| *key);
                $map.extend((0..count).map(|it| (last.saturating_add(it), it)));
                None
            }
            Step::Add(key) => Some(*$map.entry(key).and_modify(|it| *it /= 2).or_insert(key)),
            Step::Remove(key) => $map.remove(&key),
            Step::PopFirst => $map.pop_first().map(|(key, value)| key ^ value),
            Step::KeepMultiplesOf(divisor) => {
                $map.retain(|key, _| key % divisor == 0);
                $map.values_mut().for_each(|it| *it ^= divisor);
                None
            }
        }
    };
}

/// Takes from the front or the back, as the bits say.
fn from_both_ends<I: DoubleEndedIterator>(mut items: I, mut bits: u64) -> Vec<I::Item> {
    let next = || {
        bits = bits.rotate_left(1);
        if bits & 1 == 0 { items.next() } else { items.next_back() }
    };
    std::iter::from_fn(next).collect()
}

proptest! {
    #[test]
    fn a_map_does_what_a_b_tree_does(steps in vec((step(), any::<(Bound<u8>, u8, u64)>()), 0..300)) {
        let (mut ours, mut model) = (SortedMap::<u8, u8>::new(), BTreeMap::<u8, u8>::new());
        for (step, (start, key, bits)) in &steps {
            prop_assert_eq!(take!(ours, step), take!(model, step));
            prop_assert_eq!(from_both_ends(ours.iter(), *bits), from_both_ends(model.iter(), *bits));
            prop_assert_eq!((ours.len(), ours.get(key)), (model.len(), model.get(key)));
            prop_assert_eq!(ours.first_key_value(), model.first_key_value());
            prop_assert!(ours.iter_mut_from(key).eq(model.range_mut(*key..)));
            for end in [Bound::Included(*key), Bound::Excluded(*key), Bound::Unbounded] {
                let keys = (start.map(|it| it / 2), end);
                let within = model.iter().filter(|(key, _)| std::ops::RangeBounds::contains(&keys, *key));
                prop_assert_eq!(from_both_ends(ours.range(keys), *bits), from_both_ends(within, *bits));
            }
        }
        prop_assert_eq!(format!("{ours:?}"), format!("{model:?}"));
        let bytes = postcard::to_stdvec(&model).unwrap();
        prop_assert_eq!(&postcard::to_stdvec(&ours).unwrap(), &bytes);
        prop_assert_eq!(&postcard::from_bytes::<SortedMap<u8, u8>>(&bytes).unwrap(), &ours, "whatever its chunks");
        prop_assert!(ours.into_iter().eq(model));
    }

    #[test]
    fn what_is_taken_out_is_what_was_asked_for(keys: Vec<u8>, due: u8) {
        let mut ours: SortedMap<_, _> = keys.iter().map(|&key| (key, !key)).collect();
        let mut model: BTreeMap<_, _> = ours.clone().into_iter().collect();
        let even = |key: &u8, _: &mut u8| key.is_multiple_of(2);
        prop_assert_eq!(ours.take_if(even), Vec::from_iter(model.extract_if(.., even)));
        let popped = std::iter::from_fn(|| ours.pop_first_if(|key| *key <= due));
        prop_assert!(popped.eq(model.extract_if(..=due, |_, _| true)));
        prop_assert!(ours.into_iter().eq(model));
    }

    #[test]
    fn sets_do_what_b_trees_do(items in [vec(0..30_u8, 0..40), vec(0..30_u8, 0..40)]) {
        let ([a, b], [c, d]) = (items.clone().map(SortedSet::from_iter), items.clone().map(BTreeSet::from_iter));
        prop_assert!(a.difference(&b).eq(c.difference(&d)) && a.intersection(&b).eq(c.intersection(&d)));
        prop_assert_eq!((a.is_subset(&b), a.cmp(&b)), (c.is_subset(&d), c.cmp(&d)));
        prop_assert_eq!(format!("{a:?}"), format!("{c:?}"));
        prop_assert_eq!(postcard::to_stdvec(&a), postcard::to_stdvec(&c));
        prop_assert_eq!(postcard::from_bytes(&postcard::to_stdvec(&items[0]).unwrap()), Ok(a));
    }
}
