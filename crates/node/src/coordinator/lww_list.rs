//! Applies a list of operations to a last-writer-wins key. Only the last write of the list is stored, as a plain put or delete.
//!
//! A read before that write only determines the replies. A delete is therefore stored even if that read has found nothing, because
//! another replica may have a value.

use std::sync::Arc;

use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::GetResponse;
use chinwag_storage::TypedKey;

use super::Coordinator;
use super::outcomes::Responder;
use super::put::ValidatedPut;
use super::typed::WaitingWrite;
use crate::cluster::view::ClusterView;
use crate::typed;

impl Coordinator {
    /// Reads the key if a reply depends on its value, and then stores the list's last write.
    pub(super) fn start_lww_list(
        &self,
        view: Arc<ClusterView>,
        mut put: ValidatedPut,
        mut responder: Responder,
    ) {
        if put.request.wants_replies && !matches!(put.request.operations[..], [TypedOp::Set(..), ..]) {
            return self.read_before_write(view, put, responder);
        }
        let key = typed::string_key(None, None, self.context.cluster_time.now_ms());
        self.reduce_to_last_write(key, &mut put, &mut responder);
        self.route_put(view, put, responder, true);
    }

    /// Continues a list whose read has `found` the key's value.
    pub(super) fn continue_lww_list(
        &self,
        WaitingWrite { mut put, mut responder }: WaitingWrite,
        GetResponse { mut siblings, ttl, session, .. }: GetResponse,
    ) {
        if let Some(token) = &mut put.request.session {
            token.sealed = session;
        }
        let value = siblings.pop().map(|sibling| sibling.value);
        let key =
            typed::string_key(value, ttl.map(|ttl| ttl.expires_at_ms), self.context.cluster_time.now_ms());
        self.reduce_to_last_write(key, &mut put, &mut responder);
        // The bucket may have been deleted during the read.
        self.attempt_put(put.request, responder, true);
    }

    /// Passes the replies for `key` to `responder`, and leaves only the last write in the request.
    fn reduce_to_last_write(
        &self,
        mut key: TypedKey,
        ValidatedPut { request, location, .. }: &mut ValidatedPut,
        responder: &mut Responder,
    ) {
        let last_write = request.operations.iter().rfind(|operation| !operation.is_read()).cloned();
        let operations = std::mem::replace(&mut request.operations, Vec::from_iter(last_write));
        if std::mem::take(&mut request.wants_replies) {
            let value_bytes_max = location.value_limit(self.config.limits.value_bytes);
            responder
                .set_replies(typed::apply(&mut key, &location.bucket, value_bytes_max, operations).replies);
        }
    }
}
