//! UnregisterController (KIP-1312): removes a retired controller's registration, which would otherwise block every
//! feature level that its release does not support.

use ottla_types::{ErrorCode, MonoTime, NodeId};

use super::{Controller, Output, PendingResponse, not_controller_error};
use crate::controller::dispatch::SplitPolicy;
use crate::controller::op::ControllerOperation;
use crate::controller::request::{ApiError, Response, Token};
use crate::features::MetadataVersion;
use crate::generated::UnregisterControllerRecord;

impl Controller {
    /// Like [`Self::handle`], for UnregisterController. The voter set does not change.
    pub fn unregister_controller(&mut self, now: MonoTime, node: NodeId) -> Token {
        self.last_token += 1;
        let token = Token(self.last_token);
        let result = match self.active {
            Some(_) => self.run_operation(now, MetadataVersion::LATEST, SplitPolicy::Never, |op| {
                op.unregister_controller(node)
            }),
            None => Err(not_controller_error()),
        };
        let response = result.unwrap_or_else(Response::Refused);
        if let Some(active) = &mut self.active {
            active.waiting.push_back(PendingResponse { end: active.next_offset, token, response });
            self.release_responses();
        } else {
            self.outputs.push_back(Output::Respond { token, response });
        }
        token
    }
}

impl ControllerOperation<'_> {
    fn unregister_controller(&mut self, node: NodeId) -> Result<Response, ApiError> {
        if node == self.config.node_id {
            let text = "The active controller cannot be unregistered; stop it first.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, text));
        }
        if !self.version.supports_controller_unregistration() {
            let text = "Unregistering a controller requires metadata.version 4.4-IV2 or later.";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, text));
        }
        if !self.image.controllers().contains_key(&node) {
            let text = format!("Controller ID {node} is not currently registered.");
            return Err(ApiError::new(ErrorCode::ControllerIdNotRegistered, text));
        }
        self.push_v0(UnregisterControllerRecord { controller_id: node.to_wire() });
        Ok(Response::Done)
    }
}
