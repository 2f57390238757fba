//! Generation of written values. A value begins with its name, which is unique in a run and is the only part
//! that the history records. A space and letters pad it to its size.

use rand::RngExt as _;
use rand::rngs::StdRng;

/// The sizes of written values, in bytes. A value is never shorter than its name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ValueSize {
    /// Each value is just its name.
    #[default]
    Name,
    /// All values have this size.
    Fixed(u32),
    /// Sizes are uniformly distributed between the two bounds, inclusive.
    Uniform(u32, u32),
}

impl ValueSize {
    /// Draws the size of the next value; 0 means the length of its name. Always consumes exactly one draw.
    pub(super) fn choose(self, rng: &mut StdRng) -> u32 {
        let draw: u32 = rng.random();
        match self {
            Self::Name => 0,
            Self::Fixed(bytes) => bytes,
            Self::Uniform(min, max) => {
                let sizes = u64::from(max.saturating_sub(min)) + 1;
                let extra = (u64::from(draw) * sizes) >> u32::BITS;
                min + u32::try_from(extra).expect("the offset is below the number of sizes")
            }
        }
    }
}

/// Builds the value with this name and size. The padding is pseudo-random, so that it compresses poorly.
pub fn make_value(name: &str, bytes: u32) -> Vec<u8> {
    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    let mut value = name.as_bytes().to_vec();
    if value.len() < bytes {
        value.reserve_exact(bytes - value.len());
        // A Lehmer generator (multiplier from Steele and Vigna, "Computationally easy, spectrally good
        // multipliers", 2021).
        let mut state =
            value.iter().fold(1u64, |state, &byte| (state << 8) ^ u64::from(byte) ^ (state >> 56)) | 1;
        value.push(b' ');
        while value.len() < bytes {
            state = state.wrapping_mul(0xd134_2543_de82_ef95);
            value.push(b'a' + state.to_be_bytes()[0] % 26);
        }
    }
    value
}

/// Returns the name of a value built by [`make_value`]: the text before the first space, or the whole value
/// if it has none.
pub fn value_name(value: &[u8]) -> String {
    let end = value.iter().position(|&byte| byte == b' ').unwrap_or(value.len());
    String::from_utf8_lossy(&value[..end]).into_owned()
}

/// Returns the name of a value in a replica's dump. A dump describes an element of a counter or a set by its
/// kind and its content, and the name keeps both.
pub(crate) fn stored_name(value: &[u8]) -> String {
    let element = |kind: &str| Some(format!("{kind}{}", value_name(value.strip_prefix(kind.as_bytes())?)));
    let kinds = ["member ", "field ", "string ", "subtotal "];
    kinds.into_iter().find_map(element).unwrap_or_else(|| value_name(value))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn value_has_requested_size_and_recoverable_name() {
        for bytes in [0, 4, 5, 6, 100] {
            let value = make_value("s3-1", bytes);
            assert_eq!(value.len(), 4.max(bytes as usize), "{bytes}");
            assert_eq!(value_name(&value), "s3-1");
        }
        assert_ne!(make_value("s3-1", 100)[5..], make_value("s3-2", 100)[5..]);
        let letters: std::collections::BTreeSet<u8> = make_value("s3-1", 1000)[5..].iter().copied().collect();
        assert_eq!(letters.len(), 26);
    }

    #[test]
    fn stored_elements_keep_their_names() {
        assert_eq!(stored_name(b"member s3-1 padding"), "member s3-1");
        assert_eq!(stored_name(b"s3-1 padding"), "s3-1");
    }

    #[test]
    fn uniform_sizes_include_both_bounds() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut drawn = [0; 4];
        for _ in 0..4000 {
            drawn[ValueSize::Uniform(10, 13).choose(&mut rng) as usize - 10] += 1;
        }
        assert!(drawn.iter().all(|count| (900..1100).contains(count)), "{drawn:?}");
        assert_eq!(ValueSize::Fixed(7).choose(&mut rng), 7);
        assert_eq!(ValueSize::Name.choose(&mut rng), 0);
        assert!(ValueSize::Uniform(0, u32::MAX).choose(&mut rng).checked_add(0).is_some());
    }
}
