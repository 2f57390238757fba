//! Confidence intervals and quantiles, which run summaries, checks, comparisons and sweeps share.
//!
//! The right interval depends on how the observations are correlated:
//!
//! | Observations | Method | Entry point |
//! |---|---|---|
//! | Independent trials | Wilson score interval | [`Rate`] |
//! | The reads of one run | Block bootstrap | [`BlockedTrials`] |
//! | Runs with different seeds | Student's t interval | [`pool_over_seeds`], [`PairedDifference`] |
//!
//! ```
//! use chinwag_history::statistics::{Rate, pool_over_seeds};
//!
//! // Three runs that disagree give a wider interval than 300 independent trials.
//! let pooled = pool_over_seeds(&[2, 10, 30].map(|stale| Rate::new(stale, 100)));
//! assert_eq!(pooled.rate, Some(0.14));
//! assert!(pooled.high > Rate::new(42, 300).high);
//! ```

mod block_bootstrap;
mod interval;
mod quantile;
mod seeds;

pub use block_bootstrap::{BlockedTrials, BootstrapBlock};

pub use chinwag_load::{rank_spread, supports_quantile};
pub use interval::{Proportion, Rate};
pub(crate) use interval::{isotonic, t_critical_value};
pub(crate) use quantile::nearest_rank_index;
pub use quantile::{is_among_timeouts, nearest_rank};
pub use seeds::{MeanEstimate, PairedDifference, average, pool_over_seeds, pool_with_looks};
