//! Revisions of the client protocol, which let releases with the same [`PROTOCOL_VERSION`] add messages.
//!
//! The TLS handshake selects the newest revision that both sides know, by ALPN (RFC 7301). A client then sends
//! no request that the node cannot decode, and a node sends no response that the client cannot decode.

use quinn::crypto::rustls::HandshakeData;

use crate::admin::{BucketKind, BucketSettings};
use crate::codec::PROTOCOL_VERSION;
use crate::wire::{ErrorResponse, Request, Response};

/// The set of messages that one side of a connection understands. Each revision includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Revision {
    /// The messages of chinwag 0.1.
    V0_1,
    /// The messages of chinwag 0.2, which adds typed buckets and per-key expiry.
    V0_2,
}

/// The end of the ALPN name of [`Revision::V0_2`].
const V0_2_SUFFIX: &str = ".2";

impl Revision {
    /// Returns the revision that the handshake of `connection` selected.
    pub fn of(connection: &quinn::Connection) -> Self {
        let name =
            connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok()?.protocol);
        if name.is_some_and(|name| name.ends_with(V0_2_SUFFIX.as_bytes())) { Self::V0_2 } else { Self::V0_1 }
    }

    /// Returns the ALPN names of all revisions of `protocol`, newest first. The names include the protocol
    /// version, so that incompatible builds fail in the handshake.
    pub(crate) fn alpn_names(protocol: &str) -> Vec<Vec<u8>> {
        [V0_2_SUFFIX, ""].map(|suffix| format!("{protocol}/{PROTOCOL_VERSION}{suffix}").into_bytes()).into()
    }
}

impl Request {
    /// Returns the first revision that can decode this request.
    pub fn revision(&self) -> Revision {
        match self {
            Self::Write(_) | Self::Zones | Self::Access(_) | Self::Bulk(_) | Self::DeleteBucket(_) => {
                Revision::V0_2
            }
            Self::CreateBucket(settings) | Self::SetBucket(settings) if settings.is_extended() => {
                Revision::V0_2
            }
            _ => Revision::V0_1,
        }
    }
}

impl Response {
    /// Converts this response for a client of `revision`. A client of chinwag 0.1 is not told of times to live
    /// or of typed buckets, and gets an error in place of a set or a hash.
    #[must_use]
    pub fn for_revision(self, revision: Revision) -> Self {
        match self {
            response if revision >= Revision::V0_2 => response,
            Self::ExtendedGet(response, extension) => match extension.collection {
                None => Self::Get(response),
                Some(collection) => Self::Error(ErrorResponse::wrong_kind(format!(
                    "the key holds a {}, which requires a client of version 0.2.0 or later",
                    collection.value_type()
                ))),
            },
            Self::Buckets(buckets) => Self::Buckets(
                buckets
                    .into_iter()
                    .filter(|bucket| !bucket.kind.is_some_and(BucketKind::is_typed))
                    .map(|bucket| BucketSettings { db: None, loose_conditions: None, ..bucket })
                    .collect(),
            ),
            response => response,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chinwag_topology::Bucket;

    use super::*;
    use crate::codec::{decode, encode};
    use crate::typed::{Ttl, TypedValue};
    use crate::wire::{GetExtension, GetResponse};

    fn settings(kind: BucketKind, db: Option<u32>) -> BucketSettings {
        BucketSettings { name: "b".to_owned(), kind: Some(kind), db, ..BucketSettings::default() }
    }

    #[test]
    fn buckets_without_new_settings_keep_the_encoding_of_version_0_1() {
        assert_eq!(encode(&settings(BucketKind::Register, None))[1..], [1, b'b', 1, 2, 0, 0, 0, 0]);
        assert_eq!(
            encode(&Bucket { kind: BucketKind::Register, ..Bucket::new("b") })[1..],
            [1, b'b', 2, 0, 0, 0, 0]
        );
        for (kind, db) in BucketKind::ALL.into_iter().flat_map(|kind| [(kind, None), (kind, Some(0))]) {
            let is_new = kind.is_typed() || db.is_some();
            let bucket = Bucket { kind, db, ..Bucket::new("b") };
            let request = Request::CreateBucket(settings(kind, db));
            assert_eq!((bucket.is_extended(), request.revision() == Revision::V0_2), (is_new, is_new));
            assert_eq!(decode(&encode(&bucket)), Ok(bucket));
            assert_eq!(decode(&encode(&request)), Ok(request));
        }
    }

    #[test]
    fn an_old_client_receives_only_responses_that_it_can_decode() {
        let buckets =
            Response::Buckets(vec![settings(BucketKind::Typed, None), settings(BucketKind::Lww, Some(1))]);
        assert_eq!(
            buckets.for_revision(Revision::V0_1),
            Response::Buckets(vec![settings(BucketKind::Lww, None)])
        );

        let plain = GetResponse {
            siblings: Vec::new(),
            context: Bytes::new(),
            metadata: None,
            session: Bytes::new(),
            waited: None,
            staleness: None,
        };
        let convert = |collection| {
            Response::ExtendedGet(plain.clone(), GetExtension { collection, ttl: Ttl::at(1, 2) })
                .for_revision(Revision::V0_1)
        };
        assert_eq!(convert(None), Response::Get(plain.clone()));
        assert!(matches!(convert(Some(TypedValue::Set(["a".into()].into()))), Response::Error(_)));
    }
}
