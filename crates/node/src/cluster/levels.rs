//! Translates a request's consistency level to the quorum rule that this node applies as its coordinator.

use chinwag_membership::{Name, NodeId};
use chinwag_protocol::wire::{Consistency, ErrorResponse};
use chinwag_topology::{QuorumRequirement, QuorumRule};

use super::view::ClusterView;
use crate::buckets::Bucket;
use crate::config::Config;

impl ClusterView {
    /// Returns the zone of this node, whose id is `me`. A node that waits to join is in the zone that it was
    /// started with.
    pub(crate) fn own_zone<'a>(&'a self, me: NodeId, config: &'a Config) -> Option<&'a Name> {
        if self.configuration.is_current_member(me) {
            self.configuration.zone_of(me)
        } else {
            config.placement.zone.as_ref().filter(|_| self.configuration.uses_zones())
        }
    }

    /// Returns the rule for a request to `bucket` that a node in `zone` coordinates. Fails if `consistency`
    /// exceeds the replication factor.
    pub(crate) fn quorum_rule(
        &self,
        consistency: Consistency,
        bucket: &Bucket,
        zone: Option<&Name>,
    ) -> Result<QuorumRule, ErrorResponse> {
        let uses_zones = || self.configuration.uses_zones();
        Ok(match consistency {
            Consistency::LocalOne if uses_zones() => QuorumRule::OneIn(zone.cloned()),
            Consistency::LocalQuorum if uses_zones() => QuorumRule::MajorityIn(zone.cloned()),
            Consistency::EachQuorum if uses_zones() => QuorumRule::MajorityInEachZone,
            Consistency::One | Consistency::LocalOne => QuorumRule::Count(1),
            Consistency::Quorum | Consistency::LocalQuorum | Consistency::EachQuorum => QuorumRule::Majority,
            Consistency::All => QuorumRule::All,
            Consistency::Count(count) if count.get() <= self.replication_factor(bucket) => {
                QuorumRule::Count(count.get().into())
            }
            Consistency::Count(_) => {
                let n = self.replication_factor(bucket);
                return Err(ErrorResponse::invalid(format!(
                    "consistency level {consistency} exceeds the replication factor of bucket {:?} (N = {n})",
                    bucket.name
                ))
                .with_hint(format!("use a consistency level of at most {n}")));
            }
        })
    }

    /// Returns the current replication factor of `bucket`.
    pub(crate) fn replication_factor(&self, bucket: &Bucket) -> u8 {
        bucket.replication_factor(self.configuration.default_replication_factor()).get()
    }
}

/// Fails if `requirement` needs replicas in the coordinator's `zone`, and the zone has none.
pub(crate) fn check_zone_has_replicas(
    requirement: &QuorumRequirement,
    zone: Option<&Name>,
) -> Result<(), ErrorResponse> {
    if requirement.is_per_zone() && requirement.quorums().iter().any(|quorum| quorum.replicas.is_empty()) {
        return Err(ErrorResponse::unavailable(format!(
            "cannot meet the consistency level: either the key has no replica {}, or a rebalance is moving \
             the key into or out of that zone",
            in_zone(zone)
        ))
        .with_hint(
            "use a consistency level such as quorum, or use a bucket whose replication factor is at least \
             the number of zones",
        ));
    }
    Ok(())
}

/// Returns the phrase that names `zone` in an error message.
pub(crate) fn in_zone(zone: Option<&Name>) -> String {
    zone.map_or_else(|| "among the nodes without a zone".to_owned(), |zone| format!("in zone {zone}"))
}
