//! Begins an [erasure](crate::repair::erasure), passes each of its requests to the member that the request names, and
//! gives each step to the component that takes it.

use chinwag_protocol::erasure::{ErasureRequest, ErasureResponse, ErasureStart, ErasureStep};
use chinwag_protocol::wire::ErrorResponse;

use super::NodeService;
use crate::repair::erasure::{Eraser, PAUSE};

/// The number of partitions that one request covers.
const PARTITIONS_PER_PART: u32 = 16;

impl NodeService {
    pub(super) async fn begin_erasure(&self) -> Result<ErasureStart, ErrorResponse> {
        let (view, reports) = self.topology.collect_all_reports().await;
        view.check_has_cluster()?;
        let Some(time_ms) = self.context.cluster_time.reliable_ms() else {
            let mut error =
                ErrorResponse::unavailable("no majority of the nodes has agreed with this node on the time");
            for member in view.configuration.current_members().filter(|member| !reports.contains_key(member))
            {
                error.add_detail(&format!("{} is unreachable", view.name(member)));
            }
            return Err(error);
        };
        let mut members =
            Vec::from_iter(view.configuration.current_members().map(|member| view.name(member)));
        members.sort();
        Ok(ErasureStart { time_ms, epoch: view.configuration.id().epoch(), members })
    }

    pub(super) async fn erase(&self, request: ErasureRequest) -> Result<ErasureResponse, ErrorResponse> {
        let view = self.peers.view();
        view.check_has_cluster()?;
        match view.configuration.current_members().find(|&member| view.name(member) == request.member) {
            Some(member) if member == self.peers.me => self.erase_locally(&request).await,
            Some(member) if view.is_reachable(member) => {
                let unreachable =
                    |error| ErrorResponse::unavailable(format!("the node is unreachable: {error}"));
                self.peers.erase(member, request).await.map_err(unreachable)?
            }
            Some(_) => Err(ErrorResponse::unavailable("the node is unreachable")),
            None => Err(ErrorResponse::unavailable("the node is no longer a member")),
        }
    }

    /// Takes one part of a step on this node.
    pub(super) async fn erase_locally(
        &self,
        request: &ErasureRequest,
    ) -> Result<ErasureResponse, ErrorResponse> {
        let eraser = Eraser { repair: &self.repair };
        eraser.check_configuration(request.epoch)?;
        let (next, percent) = Box::pin(self.take_step(eraser, request)).await?;
        eraser.check_configuration(request.epoch)?;
        Ok(ErasureResponse { boot_id: self.replica.boot_id(), next, percent })
    }

    /// Returns the next part of the step, if there is one, and the finished percentage.
    async fn take_step(
        &self,
        eraser: Eraser<'_>,
        &ErasureRequest { started_at_ms, step, part, .. }: &ErasureRequest,
    ) -> Result<(Option<u32>, u32), ErrorResponse> {
        let count = self.peers.view().configuration.parameters().partitions.count();
        let partitions = part..part.saturating_add(PARTITIONS_PER_PART).min(count);
        let after_partitions =
            ((partitions.end < count).then_some(partitions.end), 100 * partitions.end / count);
        let finished = (None, 100);
        match step {
            ErasureStep::Check => eraser.wait_until_past(started_at_ms).await.map(|()| finished),
            ErasureStep::DeliverHints => eraser.deliver_hints().await.map(|()| finished),
            ErasureStep::Repair => eraser.repair(&partitions).await.map(|()| after_partitions),
            ErasureStep::RemoveRecords => {
                eraser.remove_records(&partitions, started_at_ms).await.map(|()| after_partitions)
            }
            ErasureStep::UpdateAcceptors => {
                let is_included = |partition: u16| partitions.contains(&partition.into());
                self.registers.update_votes(is_included, started_at_ms).await.map(|()| after_partitions)
            }
            ErasureStep::DeliverLateHints => {
                self.coordinator.wait_for_started_requests(PAUSE).await;
                eraser.deliver_hints().await.map(|()| finished)
            }
            ErasureStep::RewriteFiles => eraser.rewrite_files(part == 0).await,
        }
    }
}
