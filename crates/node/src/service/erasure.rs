//! Begins an [erasure](crate::repair::erasure), and passes each of its requests to the member that the request names.

use chinwag_protocol::erasure::{ErasureRequest, ErasureResponse, ErasureStart};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_topology::Capability;

use super::NodeService;
use crate::repair::erasure::Eraser;

impl NodeService {
    pub(super) async fn begin_erasure(&self) -> Result<ErasureStart, ErrorResponse> {
        let (view, reports) = self.topology.collect_all_reports().await;
        view.require(Capability::Erasure, "an erasure")?;
        let Some(time_ms) = self.context.cluster_time.reliable_ms() else {
            let mut error =
                ErrorResponse::unavailable("no majority of the nodes has agreed with this node on the time");
            for member in view.configuration.current_members().filter(|member| !reports.contains_key(member))
            {
                error.add_detail(&format!("{} is unreachable", view.name(member)));
            }
            return Err(error);
        };
        Ok(ErasureStart {
            time_ms,
            epoch: view.configuration.id().epoch(),
            members: view.configuration.current_members().map(|member| view.name(member)).collect(),
        })
    }

    pub(super) async fn erase(&self, request: ErasureRequest) -> Result<ErasureResponse, ErrorResponse> {
        let view = self.peers.view();
        view.require(Capability::Erasure, "an erasure")?;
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

    pub(super) async fn erase_locally(
        &self,
        request: &ErasureRequest,
    ) -> Result<ErasureResponse, ErrorResponse> {
        let eraser =
            Eraser { repair: &self.repair, coordinator: &self.coordinator, registers: &self.registers };
        Box::pin(eraser.handle_request(request)).await
    }
}
