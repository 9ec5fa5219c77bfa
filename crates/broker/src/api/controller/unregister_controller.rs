//! UnregisterController (94): removes the registration of a retired controller (KIP-1312).

use ottla_metadata::controller::Outcome;
use ottla_metadata_service::quorum::ControllerHandle;
use ottla_protocol::{UnregisterControllerRequest, UnregisterControllerResponse};
use ottla_types::{ErrorCode, NodeId};

use super::{authorize_cluster, error_fields};
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: UnregisterControllerRequest,
) -> Reply<UnregisterControllerResponse> {
    let pending = unregister(authorize_cluster(ctx), controller.cloned(), request.controller_id);
    Reply::later(async move {
        let (error_code, error_message) =
            pending.await.map_or_else(|error| error_fields(&error), |()| (0, None));
        UnregisterControllerResponse { error_code, error_message, ..Default::default() }
    })
}

async fn unregister(authorized: Outcome, controller: Option<ControllerHandle>, id: i32) -> Outcome {
    authorized?;
    let node = NodeId::from_wire(id).ok_or(ErrorCode::ControllerIdNotRegistered)?;
    let controller = controller.ok_or(ErrorCode::NotController)?;
    super::into_result(controller.unregister_controller(node).await).map(drop)
}
