//! Varint (LEB128) encoding of versions, dots and causal contexts, so that they can be interned as byte
//! strings. The decoder does not validate its input, which always comes from this module.

use crate::history::{RecordedContext, RecordedDot};

/// Appends one varint.
pub(super) fn push(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(low_byte(number) | 0x80);
        number >>= 7;
    }
    out.push(low_byte(number));
}

fn low_byte(number: u64) -> u8 {
    (number & 0x7f).to_le_bytes()[0]
}

/// An iterator over the varints in a byte string.
#[derive(Debug)]
pub(super) struct VarintReader<'a>(pub(super) &'a [u8]);

impl Iterator for VarintReader<'_> {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..).step_by(7) {
            let (&byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }
}

impl VarintReader<'_> {
    pub(super) fn dot(&mut self) -> Option<RecordedDot> {
        Some(RecordedDot { actor: self.next()?, seq: self.next()? })
    }
}

pub(super) fn push_dot(out: &mut Vec<u8>, dot: RecordedDot) {
    push(out, dot.actor);
    push(out, dot.seq);
}

pub(super) fn push_context(out: &mut Vec<u8>, context: &RecordedContext) {
    push(out, context.vv.len() as u64);
    for &(actor, seq) in &context.vv {
        push_dot(out, RecordedDot { actor, seq });
    }
    for &dot in &context.dots {
        push_dot(out, dot);
    }
}

pub(super) fn decode_context(bytes: &[u8]) -> RecordedContext {
    let mut numbers = VarintReader(bytes);
    let runs = numbers.next().unwrap_or(0);
    let vv = (0..runs).map_while(|_| numbers.dot()).map(|dot| (dot.actor, dot.seq)).collect();
    RecordedContext { vv, dots: std::iter::from_fn(|| numbers.dot()).collect() }
}

#[cfg(test)]
mod tests {
    use super::{RecordedContext, VarintReader, decode_context, push, push_context};
    use crate::history::RecordedDot;
    use proptest::prelude::{any, prop, proptest};

    proptest! {
        #[test]
        fn context_round_trips(
            vv in prop::collection::vec(any::<(u64, u64)>(), 0..4),
            dots in prop::collection::vec(any::<(u64, u64)>(), 0..4),
        ) {
            let original = RecordedContext { vv, dots: dots.into_iter().map(RecordedDot::from).collect() };
            let mut bytes = Vec::new();
            push_context(&mut bytes, &original);
            assert_eq!(decode_context(&bytes), original);
        }

        #[test]
        fn varints_round_trip_in_order(numbers in prop::collection::vec(any::<u64>(), 0..6)) {
            let mut bytes = Vec::new();
            numbers.iter().for_each(|&number| push(&mut bytes, number));
            assert_eq!(VarintReader(&bytes).collect::<Vec<_>>(), numbers);
        }
    }
}
