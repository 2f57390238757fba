//! The `Idempotency-Key` header. A request whose repetition could not be recognized is rejected, so that no client
//! relies on the header in vain.

use chinwag_client::Context;
use chinwag_client::admin::BucketKind;
use hyper::http::HeaderName;
use ring::digest;

use super::call::ApiCall;
use super::problem::{Code, Problem};

const HEADER: HeaderName = HeaderName::from_static("idempotency-key");

/// The string that a client sends with every attempt at one write.
pub(crate) struct IdempotencyKey(String);

impl IdempotencyKey {
    pub(crate) fn of(call: &ApiCall) -> Result<Option<Self>, Problem> {
        match call.header::<String>(&HEADER)? {
            Some(key) if key.is_empty() => {
                Err(Problem::new(Code::Invalid, "the Idempotency-Key header is empty")
                    .with_hint("send a unique string, such as a UUID, or remove the header"))
            }
            key => Ok(key.map(Self)),
        }
    }

    /// Returns the number by which replicas recognize a write of `value`, or a delete, under `condition`. A key
    /// that is reused for another write gives another number.
    pub(crate) fn fingerprint(&self, condition: &[u8], value: Option<&[u8]>) -> u64 {
        let mut hash = digest::Context::new(&digest::SHA256);
        for part in [self.0.as_bytes(), condition].into_iter().chain(value) {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        u64::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    /// Returns the fingerprint of a write in a bucket of `kind`, which is not a register bucket.
    pub(crate) fn of_put(
        &self,
        kind: BucketKind,
        context: Option<&Context>,
        value: Option<&[u8]>,
    ) -> Result<u64, Problem> {
        if !kind.has_siblings() {
            let detail = format!(
                "a bucket of kind {kind} cannot honor Idempotency-Key: a repeated write would replace the \
                 writes since its first attempt"
            );
            return Err(Problem::new(Code::NotIdempotent, detail)
                .with_hint("remove the header, or use a bucket of kind siblings or register"));
        }
        Ok(self.fingerprint(context.map(Context::to_string).unwrap_or_default().as_bytes(), value))
    }
}

/// Fails if the request has an idempotency key. `alternative` replaces the general hint.
pub(crate) fn reject(call: &ApiCall, alternative: Option<&str>) -> Result<(), Problem> {
    if IdempotencyKey::of(call)?.is_none() {
        return Ok(());
    }
    let detail = "this endpoint cannot honor Idempotency-Key: a repeated request would be executed again";
    Err(alternative.into_iter().fold(Problem::new(Code::NotIdempotent, detail), Problem::with_hint))
}
