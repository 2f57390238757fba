//! An HTTP request as handlers see it: authorization, and validated access to its path, query, headers and
//! body.

use std::borrow::Cow;
use std::fmt::Display;
use std::net::IpAddr;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::Response;
use bytes::Bytes;
use chinwag_client::Client;
use chinwag_client::admin::BucketKind;
use chinwag_protocol::auth::{AccessLevel, Permission, Principal};
use chinwag_protocol::memory::{ClientIp, MemoryAccount, MemoryCharge};
use chinwag_protocol::stall::{UNREAD_MAX, WriteScope};
use chinwag_protocol::typed::OPERATIONS_MAX;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body as HttpBody;
use hyper::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use percent_encoding::{percent_decode, percent_decode_str};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::json_limits;
use super::memory::{reserve, reserve_for_head, reserve_for_watch};
use super::parameters::{Parameter, ParameterLocation};
use super::problem::{Code, Problem};
use crate::shared::backlog::InputAge;
use crate::shared::limits::{BODY_BYTES_MAX, TRANSFER_TIMEOUT};
use crate::shared::state::GatewayState;

/// The length at which a host name is cut off in an error.
const HOST_BYTES_MAX: usize = 255;
/// The position of `{name}` in the paths below `/v1/admin`.
pub(crate) const NAME_SEGMENT: usize = 4;

pub(crate) type HandlerResult = Result<Response, Problem>;
pub(crate) type HandlerFuture = Pin<Box<dyn Future<Output = HandlerResult> + Send>>;

/// The access that a route requires before its handler runs. The handler's client also checks each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Public,
    /// Read access to the bucket in the path.
    Read,
    Write,
    /// Access to the cluster's status.
    Cluster,
    /// Administration of the bucket that the path names.
    BucketAdmin,
    Admin,
}

impl Access {
    pub(crate) const fn permission(self, bucket: &str) -> Option<Permission<'_>> {
        match self {
            Self::Public => None,
            Self::Read => Some(Permission::SomeKeys(AccessLevel::Read, bucket)),
            Self::Write => Some(Permission::SomeKeys(AccessLevel::Write, bucket)),
            Self::Cluster => Some(Permission::Monitor),
            Self::BucketAdmin => Some(Permission::Keys { level: AccessLevel::Admin, bucket, prefix: &[] }),
            Self::Admin => Some(Permission::Admin),
        }
    }
}

/// The connection on which a request has arrived.
#[derive(Debug)]
pub(crate) struct RequestSource {
    pub(crate) host: ClientIp,
    pub(crate) memory: MemoryAccount,
    pub(crate) age: InputAge,
}

/// An authorized request.
#[derive(Debug, Clone)]
pub(crate) struct ApiCall {
    pub(crate) gateway: Arc<GatewayState>,
    pub(crate) principal: Principal,
    age: InputAge,
    head: Arc<Parts>,
    /// The charge for a large head, which all clones share.
    head_memory: Option<Arc<Mutex<MemoryCharge>>>,
    /// Empty unless the route takes a body.
    pub(crate) body: Bytes,
    pub(crate) memory: MemoryAccount,
}

impl ApiCall {
    /// Authorizes a request and validates its query, using only its head. The body is [read](Self::read_body)
    /// afterwards. A denial is logged under the name `action`.
    pub(crate) fn admit(
        gateway: Arc<GatewayState>,
        RequestSource { host: ClientIp(remote), memory, age }: RequestSource,
        head: Parts,
        action: &str,
        access: Access,
        parameters: &[Parameter],
    ) -> Result<Self, Problem> {
        let principal = if access == Access::Public {
            gateway.anonymous(remote)
        } else {
            Self::authenticate(&gateway, remote, &head)?
        };
        let head_memory = reserve_for_head(&memory, &head)?.map(|charge| Arc::new(Mutex::new(charge)));
        let call =
            Self { gateway, principal, age, head: head.into(), head_memory, body: Bytes::new(), memory };
        let bucket =
            if access == Access::BucketAdmin { call.path_segment(NAME_SEGMENT) } else { call.bucket() };
        if let Some(permission) = access.permission(&bucket) {
            call.principal.require(action, permission)?;
            call.check_query(parameters)?;
        }
        Ok(call)
    }

    /// Returns a client that sends only the requests that the caller may send.
    pub(crate) fn client(&self) -> Client {
        self.gateway.settings.client.on_behalf_of(self.principal.clone())
    }

    /// Fails if this write may have waited during a stall, and could replace a newer write.
    pub(crate) fn reject_late_write(&self, scope: WriteScope) -> Result<(), Problem> {
        self.age.check(&self.gateway.stalls, scope).map_err(|error| Problem::from_write_error(error.into()))
    }

    /// Returns the part of `timeout` that the wait for the connection's turn has left. Fails if that wait has taken half of the
    /// timeout, or over a second.
    ///
    /// The method delays a rejection until three quarters of the timeout. The clients would otherwise send
    /// their next requests so soon that every connection waited too long for its turn.
    pub(crate) async fn remaining(&self, timeout: Duration) -> Result<Duration, Problem> {
        let wait = self.age.turn_wait;
        if wait <= UNREAD_MAX.min(timeout / 2) {
            return Ok(timeout.saturating_sub(wait));
        }
        Box::pin(self.gateway.stop.run_until_cancelled(sleep((timeout / 4 * 3).saturating_sub(wait)))).await;
        let detail =
            format!("the server has more requests than it can read, and is {} ms behind", wait.as_millis());
        Err(Problem::new(Code::Overloaded, detail))
    }

    /// Returns the kind of `bucket`, which is fetched through `client` unless it is cached.
    pub(crate) async fn bucket_kind(&self, bucket: &str, client: &Client) -> Result<BucketKind, Problem> {
        let kind = self.gateway.bucket_kind(bucket, client).await.map_err(Problem::from_read_error)?;
        kind.ok_or_else(|| Problem::new(Code::NoBucket, format!("bucket {bucket:?} does not exist")))
    }

    /// Parses a header whose value came from an earlier response. A truncated value gets the same error as one
    /// that was issued for something else, because the remedy is the same.
    pub(crate) fn opaque_header<T: FromStr>(&self, name: &HeaderName) -> Result<Option<T>, Problem> {
        let parsed = self.header::<String>(name)?.map(|it| it.parse()).transpose();
        parsed.map_err(|_malformed| malformed_header(name))
    }

    /// Moves this request from the memory for requests to that for waiting watches, so that it causes no rejection of a get or put.
    pub(crate) fn charge_as_watch(&self) -> Result<MemoryCharge, Problem> {
        let memory = reserve_for_watch(&self.memory, &self.head)?;
        if let Some(head_memory) = &self.head_memory {
            head_memory.lock().set(0);
        }
        Ok(memory)
    }

    fn authenticate(gateway: &GatewayState, remote: IpAddr, head: &Parts) -> Result<Principal, Problem> {
        let header = head.headers.get(AUTHORIZATION);
        if header.is_none() && !gateway.needs_token {
            return Self::check_host(gateway, remote, head).map(|()| gateway.anonymous(remote));
        }
        let (_, token) = header
            .and_then(|header| header.to_str().ok()?.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .ok_or_else(|| {
                gateway.settings.authorizer.reject_unidentified(remote, "the request has no bearer token")
            })?;
        gateway.authenticate(token.trim(), remote).map_err(Problem::from_read_error)
    }

    /// Rejects a request that is addressed to an unknown name. A web page can make its own name resolve to
    /// this machine (DNS rebinding), but it cannot send another name.
    fn check_host(gateway: &GatewayState, remote: IpAddr, head: &Parts) -> Result<(), Problem> {
        let is_allowed = |authority: Authority| {
            let allowed = gateway.settings.allowed_hosts.iter();
            let mut allowed = allowed.filter_map(|name| name.parse::<Authority>().ok());
            is_loopback(&authority) || allowed.any(|name| name.host().eq_ignore_ascii_case(authority.host()))
        };
        let in_target = head.uri.authority().map(|authority| authority.as_str().as_bytes());
        let in_header = head.headers.get(HOST).map(|header| header.as_bytes());
        let mut hosts = in_target.into_iter().chain(in_header);
        let Some(host) = hosts.find(|&host| !host.try_into().is_ok_and(is_allowed)) else { return Ok(()) };
        let detail = format!(
            "the host name {:?} is not allowed in a request without a token",
            String::from_utf8_lossy(host.get(..HOST_BYTES_MAX).unwrap_or(host))
        );
        let denial = gateway.settings.authorizer.reject_unidentified(remote, &detail);
        Err(Problem::from(denial).with_hint(
            "use localhost or a loopback address, send a bearer token, or allow the name with \
             --http-allow-host",
        ))
    }

    /// Rejects unknown and duplicate query parameters. Otherwise a misspelt parameter could silently change
    /// the consistency level.
    fn check_query(&self, parameters: &[Parameter]) -> Result<(), Problem> {
        let known = || {
            parameters
                .iter()
                .filter(|parameter| parameter.location == ParameterLocation::Query)
                .map(|parameter| parameter.name)
        };
        for (index, (name, _)) in self.query_pairs().enumerate() {
            if !known().any(|known_name| known_name == name) {
                return Err(unknown_parameter(name, &Vec::from_iter(known())));
            }
            if self.query_pairs().take(index).any(|(earlier, _)| earlier == name) {
                let detail = format!("the query parameter `{name}` occurs more than once");
                return Err(Problem::new(Code::Invalid, detail).with_hint("send each parameter only once"));
            }
        }
        Ok(())
    }

    /// Reads the body, within the limits on its size, its duration and the client's memory. Returns the body's memory.
    pub(crate) async fn read_body(&mut self, body: Body) -> Result<MemoryCharge, Problem> {
        let too_large = || {
            Problem::new(
                Code::TooLarge,
                format!("the request body exceeds the limit of {BODY_BYTES_MAX} bytes"),
            )
        };
        let announced =
            body.size_hint().exact().map_or(Some(BODY_BYTES_MAX), |length| length.try_into().ok());
        let bytes = announced.filter(|length| *length <= BODY_BYTES_MAX).ok_or_else(too_large)?;
        let mut memory = reserve(&self.memory, bytes).await?;
        // Copy each chunk as it arrives, because a reference to it would keep the connection's whole buffer
        // alive.
        let reading = async {
            let mut body = Limited::new(body, bytes);
            let mut buffer = Vec::new();
            while let Some(frame) = body.frame().await {
                buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
            }
            Ok::<_, axum_core::BoxError>(buffer.into_boxed_slice())
        };
        self.body = match timeout(TRANSFER_TIMEOUT, reading).await {
            Ok(Ok(body)) => body.into(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(too_large()),
            Ok(Err(error)) => {
                return Err(Problem::new(Code::Invalid, format!("cannot read the request body: {error}")));
            }
            Err(_elapsed) => {
                return Err(Problem::new(
                    Code::TooSlow,
                    format!("the request body did not arrive within {TRANSFER_TIMEOUT:?}"),
                ));
            }
        };
        memory.set(self.body.len());
        Ok(memory)
    }

    /// Returns the bucket name in `/v1/buckets/BUCKET/…`.
    pub(crate) fn bucket(&self) -> Cow<'_, str> {
        self.path_segment(3)
    }

    /// Returns the decoded segment of the path that follows the slash with the number `index`, from 1 to 4.
    pub(crate) fn path_segment(&self, index: usize) -> Cow<'_, str> {
        percent_decode(self.segments().nth(index).unwrap_or_default()).decode_utf8_lossy()
    }

    /// Returns the key in `/v1/buckets/BUCKET/keys/KEY` or `/v1/buckets/BUCKET/key?key=KEY`. It may contain
    /// any bytes.
    pub(crate) fn key(&self) -> Result<Bytes, Problem> {
        let in_path = self.segments().nth(5).map(|key| percent_decode(key).collect());
        let key = in_path.or_else(|| self.query_bytes("key"));
        key.ok_or_else(|| Problem::new(Code::Invalid, "the required query parameter `key` is missing"))
    }

    fn segments(&self) -> impl Iterator<Item = &[u8]> {
        self.head.uri.path().as_bytes().splitn(6, |&byte| byte == b'/')
    }

    fn query_pairs(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let pairs =
            self.head.uri.query().into_iter().flat_map(|it| it.split('&')).filter(|it| !it.is_empty());
        pairs.map(|pair| pair.split_once('=').map_or((pair, None), |(name, value)| (name, Some(value))))
    }

    /// Parses a query parameter. A parameter without a value is read as `true`.
    pub(crate) fn query<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Problem> {
        let value = self.query_pairs().find(|(candidate, _)| *candidate == name);
        value
            .map(|(_, text)| parse(name, &percent_decode_str(text.unwrap_or("true")).decode_utf8_lossy()))
            .transpose()
    }

    /// Returns a query parameter as raw bytes. `+` decodes to a space, as in HTML forms and most libraries.
    pub(crate) fn query_bytes(&self, name: &str) -> Option<Bytes> {
        let (_, value) = self.query_pairs().find(|(candidate, _)| *candidate == name)?;
        Some(percent_decode_str(&value.unwrap_or_default().replace('+', " ")).collect())
    }

    /// Parses a JSON body that is not a long list.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        self.json_list(OPERATIONS_MAX)
    }

    /// Parses a JSON body, which may be a list of up to `length_max` items. The `Content-Type` is required, because a
    /// cross-origin page cannot make a browser send that type without a CORS preflight.
    pub(crate) fn json_list<T: DeserializeOwned>(&self, length_max: usize) -> Result<T, Problem> {
        if !self.header::<String>(&CONTENT_TYPE)?.is_some_and(|content_type| {
            content_type
                .split(';')
                .next()
                .is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("application/json"))
        }) {
            return Err(Problem::new(Code::Invalid, "the request body is not declared as JSON")
                .with_hint("send the header `Content-Type: application/json`"));
        }
        let invalid = |error| Problem::new(Code::Invalid, format!("invalid JSON body: {error}"));
        json_limits::check(&self.body, length_max).map_err(|error| match error.is_data() {
            true => invalid(error).with_hint("split the request into several smaller ones"),
            false => invalid(error),
        })?;
        serde_json::from_slice(&self.body).map_err(invalid)
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
        Ok(self.query(name)?.unwrap_or_default())
    }

    /// Parses a header that may occur at most once.
    pub(crate) fn header<T: FromStr<Err: Display>>(&self, name: &HeaderName) -> Result<Option<T>, Problem> {
        let mut values = self.head.headers.get_all(name).iter();
        match (values.next(), values.next()) {
            (value, None) => value
                .map(|value| parse(name.as_str(), &String::from_utf8_lossy(value.as_bytes())))
                .transpose(),
            (_, Some(_)) => {
                Err(Problem::new(Code::Invalid, format!("the header `{name}` occurs more than once")))
            }
        }
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    /// Returns the items of a comma-separated header. A header that is not ASCII has one empty item.
    pub(crate) fn header_items(&self, name: HeaderName) -> impl Iterator<Item = &str> {
        self.head
            .headers
            .get_all(name)
            .into_iter()
            .flat_map(|value| value.to_str().unwrap_or_default().split(','))
            .map(str::trim)
    }
}

/// Returns the error for a header that should have come from an earlier response.
pub(crate) fn malformed_header(name: &HeaderName) -> Problem {
    Problem::new(Code::Refused, format!("the header `{name}` is malformed")).with_hint(
        "send the value exactly as an earlier response returned it, including the quotes around an ETag",
    )
}

/// Returns the error for a query parameter that is not among `known`. If the name is one that other stores
/// such as Riak use, the hint gives the equivalent.
fn unknown_parameter(name: &str, known: &[&str]) -> Problem {
    let hint = match name {
        "r" | "w" | "rw" | "level" if known.contains(&"consistency") => {
            "use `consistency`, as in `?consistency=2` or `?consistency=quorum`".to_owned()
        }
        "pr" | "pw" | "sloppy_quorum" if known.contains(&"strict") => {
            "use `?strict=true` for a strict quorum".to_owned()
        }
        _ if known.is_empty() => "this endpoint accepts no query parameters".to_owned(),
        _ => format!("this endpoint accepts these parameters: {}", known.join(", ")),
    };
    Problem::new(Code::Invalid, format!("unknown query parameter `{name}`")).with_hint(hint)
}

fn parse<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error| Problem::new(Code::Invalid, format!("invalid value for `{name}`: {error}")))
}

fn is_loopback(authority: &Authority) -> bool {
    let host = authority.host().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}
