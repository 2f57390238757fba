#!/usr/bin/env bash
# quick_cache 0.6.24 and 0.8.0 (Rust): shrinking and regrowing a cache 1,000 times reduces its hits by a quarter
#
# Guess:   An empty cache that is set back to its capacity works like a new one of that capacity.
# Instead: set_capacity() takes the share of often used items from the last size, and rounds it down. Each call may lose an item
#          of it, and none is won back, until nothing is protected from keys that come only once. capacity() says what it said.
# Matters: Who sizes a cache by the memory that is free has it get worse by the hour. A share such as 31/32 with capacities that
#          are multiples of 32 loses nothing, in 0.8.0; 0.6.24 rounds its memory of evicted keys down as well.
. "$(dirname "$0")/lib/run.sh"

rust 'old = { package = "quick_cache", version = "=0.6.24" }' 'new = { package = "quick_cache", version = "=0.8.0" }' >seen <<'RUST'
macro_rules! hits {
    ($library:ident, $version:literal) => {
        for resizes in [0, 1000] {
            let mut cache = $library::unsync::Cache::<u32, ()>::new(1000);
            for round in 0..resizes {
                cache.set_capacity(900 + round % 100);
                cache.set_capacity(1000);
            }
            // Keys up to 100,000; the lower, the more often.
            let (mut random, mut hits) = (1_u64, 0);
            for _ in 0..200_000 {
                random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                let key = 1e5_f64.powf((random >> 11) as f64 / (1_u64 << 53) as f64) as u32;
                match cache.get(&key) {
                    Some(()) => hits += 1,
                    None => cache.insert(key, ()),
                }
            }
            println!("{} after {resizes} resizes: capacity {}, {} % hits", $version, cache.capacity(), hits / 2000);
        }
    };
}

fn main() {
    hits!(old, "0.6.24");
    hits!(new, "0.8.0");
}
RUST
expect_lines seen <<'END'
0.6.24 after 0 resizes: capacity 1000, 57 % hits
0.6.24 after 1000 resizes: capacity 1000, 43 % hits
0.8.0 after 0 resizes: capacity 1000, 57 % hits
0.8.0 after 1000 resizes: capacity 1000, 43 % hits
END
