//! Feature levels: the parts of the peer protocol that a node understands, for rolling upgrades.
//!
//! A node closes a connection on which it receives a request that it cannot decode, and all other requests in
//! flight on that connection fail with it. The sender of a request that an earlier release lacks must
//! therefore check [`ClusterView::supports`](super::view::ClusterView::supports) first.

/// A part of the peer protocol that some release of chinwag lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Scans of many keys, which listings and watches use.
    Scan,
    /// Writes that omit the siblings that the replica already has.
    DeltaWrite,
    /// Requests for a node's settings.
    SettingsReport,
    /// Configurations with a replication factor above 7, which earlier releases cannot decode.
    HighReplicationFactor,
    /// Forwarded puts with a zone-aware consistency level.
    ZoneLevels,
    /// Typed buckets, the bucket settings for Redis clients, and puts with their own expiry.
    TypedKeys,
    /// Exchanges of roles and credentials.
    AccessPolicy,
    /// Configurations with deleted or restored buckets, and the scans of an export.
    BucketLifecycle,
}

impl Feature {
    /// Returns the first level that has this feature.
    const fn introduced_in(self) -> FeatureLevel {
        match self {
            Self::Scan => FeatureLevel::V0_1_0,
            Self::DeltaWrite => FeatureLevel::V0_1_1,
            Self::SettingsReport
            | Self::HighReplicationFactor
            | Self::ZoneLevels
            | Self::TypedKeys
            | Self::AccessPolicy
            | Self::BucketLifecycle => FeatureLevel::Current,
        }
    }
}

/// The peer protocol of one release. Each level has all features of the lower levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FeatureLevel {
    V0_0_0,
    V0_1_0,
    V0_1_1,
    /// The level of this build, and of all later releases.
    Current,
}

impl FeatureLevel {
    /// Returns the level of a node that announces `version` in its membership record. All earlier releases
    /// are listed here, so any other version is at least as new as this build.
    pub(super) fn of_version(version: &str) -> Self {
        match version {
            "0.0.0" => Self::V0_0_0,
            "0.1.0" => Self::V0_1_0,
            "0.1.1" => Self::V0_1_1,
            _ => Self::Current,
        }
    }

    pub(super) fn supports(self, feature: Feature) -> bool {
        self >= feature.introduced_in()
    }
}

#[cfg(test)]
mod tests {
    use super::Feature::{DeltaWrite, Scan, SettingsReport};
    use super::*;

    fn features_of(version: &str) -> Vec<Feature> {
        let level = FeatureLevel::of_version(version);
        [Scan, DeltaWrite, SettingsReport].into_iter().filter(|&feature| level.supports(feature)).collect()
    }

    #[test]
    fn earlier_releases_lack_later_features() {
        assert_eq!(features_of("0.0.0"), []);
        assert_eq!(features_of("0.1.0"), [Scan]);
        assert_eq!(features_of("0.1.1"), [Scan, DeltaWrite]);
    }

    #[test]
    fn this_build_and_later_releases_have_all_features() {
        for version in [env!("CARGO_PKG_VERSION"), "17.0.0"] {
            assert_eq!(features_of(version), [Scan, DeltaWrite, SettingsReport]);
        }
    }
}
