//! The handler for `POST` to a key of a bucket without siblings.

use bytes::Bytes;
use chinwag_client::typed::{
    Comparison, ExpiryCondition, SetOptions, TypedError, TypedOp, TypedReply, TypedResult, TypedValue,
    ValueType,
};
use chinwag_client::{ApplyResult, RequestError};
use chinwag_protocol::auth::{AccessLevel, Permission};
use chinwag_protocol::stall::WriteScope;
use chinwag_protocol::typed::OPERATIONS_MAX;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Number;

use super::call::{ApiCall, HandlerResult};
use super::duration::{TtlParameter, duration_pattern};
use super::idempotency;
use super::keys::BucketClient;
use super::problem::{Code, Problem};
use super::register_change::{ChangeHeaders, DecidedChange};
use super::response::{json, with_etag};
use crate::documents::{HashFields, JsonBytes, OperationDocument, OperationValue};

const IDEMPOTENT_ALTERNATIVE: &str = "remove the header. To count each event once, add its ID to a set and count \
    the members, or increment a counter in a register bucket, which honors Idempotency-Key";
const TTL_PATTERN: &str = concat!("^(off|", duration_pattern!(), ")$");

/// One operation, or a list of operations that are applied in order and as one write.
#[derive(Debug, JsonSchema)]
#[serde(untagged)]
pub(crate) enum TypedRequest {
    One(TypedOperation),
    List(#[schemars(length(min = 1, max = 1024))] Vec<TypedOperation>),
}

impl TypedRequest {
    /// A derived parser would hide the cause of an error, and would accept `["increment"]` as an operation.
    fn parse(call: &ApiCall) -> Result<Self, Problem> {
        Ok(if call.body.trim_ascii_start().starts_with(b"[") {
            let list: Vec<OperationObject> = call.json_list(OPERATIONS_MAX)?;
            Self::List(list.into_iter().map(|object| object.operation).collect())
        } else {
            Self::One(call.json::<OperationObject>()?.operation)
        })
    }
}

/// An operation that is written as a JSON object.
#[derive(Deserialize)]
#[serde(expecting = r#"an operation, which is a JSON object such as {"op": "increment"}"#)]
struct OperationObject {
    #[serde(flatten)]
    operation: TypedOperation,
}

/// An operation on one key. Only a typed bucket has sets and hashes, and only a register can compare values.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum TypedOperation {
    /// Reads a string or a counter. The result is null if the key does not exist.
    Get {},
    /// Replaces the value with a string. The result is 1, or 0 if the condition does not hold. At most one condition is allowed.
    Set {
        value: JsonBytes,
        /// The time to live, such as `30m`, or `off` for no expiry. The default is the bucket's.
        #[serde(default)]
        #[schemars(with = "Option<String>", regex(pattern = TTL_PATTERN))]
        ttl: Option<TtlParameter>,
        /// Whether an existing key keeps its expiry. `ttl` then applies only to a new key.
        #[serde(default)]
        keep_ttl: bool,
        /// Writes only if the key exists (true), or only if it does not (false). A typed bucket needs the setting `loose_conditions`.
        #[serde(default, deserialize_with = "condition", skip_serializing_if = "Option::is_none")]
        #[schemars(with = "bool")]
        if_exists: Option<bool>,
        /// Writes only if the register has this value.
        #[serde(default, deserialize_with = "condition", skip_serializing_if = "Option::is_none")]
        #[schemars(with = "JsonBytes")]
        if_value: Option<JsonBytes>,
        /// Writes only if the register has another value, or none.
        #[serde(default, deserialize_with = "condition", skip_serializing_if = "Option::is_none")]
        #[schemars(with = "JsonBytes")]
        unless_value: Option<JsonBytes>,
    },
    /// Deletes the key. The result is 1, or 0 if the key does not exist or the condition does not hold.
    Delete {
        /// Deletes only if the register has this value.
        #[serde(default, deserialize_with = "condition", skip_serializing_if = "Option::is_none")]
        #[schemars(with = "JsonBytes")]
        if_value: Option<JsonBytes>,
        /// Deletes only if the register has another value.
        #[serde(default, deserialize_with = "condition", skip_serializing_if = "Option::is_none")]
        #[schemars(with = "JsonBytes")]
        unless_value: Option<JsonBytes>,
    },
    /// Adds to a counter, which starts at 0. The result is the new value.
    Increment {
        /// The amount, which may be negative. The default is 1.
        #[serde(default, deserialize_with = "whole_number", skip_serializing_if = "Option::is_none")]
        #[schemars(range(min = i64::MIN, max = i64::MAX))]
        by: Option<i64>,
        /// The field of a hash that holds the counter. By default, the key itself is the counter.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        field: Option<JsonBytes>,
    },
    /// Adds members to a set. The result is the number of members that were new.
    AddMembers { members: Vec<JsonBytes> },
    /// Removes members from a set. The result is the number of members that were present.
    RemoveMembers { members: Vec<JsonBytes> },
    /// Sets fields of a hash. The result is the number of fields that were new.
    SetFields { fields: HashFields },
    /// Removes fields from a hash. The result is the number of fields that were present.
    RemoveFields { fields: Vec<JsonBytes> },
    /// Tests for a member of a set or a field of a hash. The result is 1 or 0.
    Contains { member: JsonBytes },
    /// Counts the members of a set or the fields of a hash.
    Count {},
    /// Changes the key's expiry. The result is 1, or 0 if the key does not exist or the condition does not hold.
    Expire {
        /// The time to live, such as `30m`, or `off` for no expiry.
        #[schemars(with = "String", regex(pattern = TTL_PATTERN))]
        ttl: TtlParameter,
        #[serde(default, deserialize_with = "condition", skip_serializing_if = "Option::is_none")]
        #[schemars(with = "ExpiryRule")]
        only_if: Option<ExpiryRule>,
    },
}

/// A condition for changing an expiry. In comparisons, no expiry is later than any time.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ExpiryRule {
    /// The key has no expiry.
    Persistent,
    /// The key has an expiry.
    Expiring,
    /// The new expiry is later than the current one.
    Later,
    /// The new expiry is earlier than the current one.
    Earlier,
}

impl From<ExpiryRule> for ExpiryCondition {
    fn from(rule: ExpiryRule) -> Self {
        match rule {
            ExpiryRule::Persistent => Self::Persistent,
            ExpiryRule::Expiring => Self::Expiring,
            ExpiryRule::Later => Self::Later,
            ExpiryRule::Earlier => Self::Earlier,
        }
    }
}

/// Reads a condition, which must not be null. `get` returns null for an absent key, and a write that expects that result must not
/// become unconditional.
fn condition<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let null = || {
        D::Error::custom("a condition cannot be null; to expect an absent key, send `\"if_exists\": false`")
    };
    Option::deserialize(deserializer)?.map(Some).ok_or_else(null)
}

/// Reads an integer as JSON Schema defines it, which includes `5.0`.
fn whole_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
    /// From 2^53 on, parsing a floating-point number may have rounded it to another integer.
    const EXACT_BELOW: f64 = 9_007_199_254_740_992.0;
    let Some(number) = Option::<Number>::deserialize(deserializer)? else { return Ok(None) };
    let from_float = || number.as_f64().filter(|float| float.abs() < EXACT_BELOW)?.to_string().parse().ok();
    let integer = number.as_i64().or_else(from_float);
    integer
        .map(Some)
        .ok_or_else(|| D::Error::custom(format!("expected a 64-bit integer, but found {number}")))
}

impl TypedOperation {
    fn decode(self) -> Result<TypedOp, Problem> {
        let all =
            |items: Vec<JsonBytes>| items.into_iter().map(JsonBytes::into_bytes).collect::<Result<_, _>>();
        Ok(match self {
            Self::Get {} => TypedOp::Read,
            Self::Set { value, ttl, keep_ttl, if_exists, if_value, unless_value } => {
                let options = SetOptions {
                    expiry: ttl.map(|TtlParameter(expiry)| expiry),
                    keep_ttl,
                    if_exists,
                    get: false,
                };
                match comparison(if_value, unless_value)? {
                    None => TypedOp::Set(value.into_bytes()?, options),
                    Some(comparison) if if_exists.is_none() => {
                        TypedOp::SetIf(comparison, value.into_bytes()?, options)
                    }
                    Some(_) => return Err(several_conditions()),
                }
            }
            Self::Delete { if_value, unless_value } => {
                comparison(if_value, unless_value)?.map_or(TypedOp::Delete, TypedOp::DeleteIf)
            }
            Self::Increment { by, field } => TypedOp::Increment {
                field: field.map(JsonBytes::into_bytes).transpose()?,
                by: by.unwrap_or(1),
            },
            Self::AddMembers { members } => TypedOp::AddMembers(all(members)?),
            Self::RemoveMembers { members } => TypedOp::RemoveMembers(all(members)?),
            Self::SetFields { fields } => TypedOp::SetFields(fields.decode()?),
            Self::RemoveFields { fields } => TypedOp::RemoveFields(all(fields)?),
            Self::Contains { member } => TypedOp::Contains(member.into_bytes()?),
            Self::Count {} => TypedOp::Count,
            Self::Expire { ttl: TtlParameter(expiry), only_if } => {
                TypedOp::Expire(expiry, Vec::from_iter(only_if.map(Into::into)))
            }
        })
    }
}

fn comparison(
    if_value: Option<JsonBytes>,
    unless_value: Option<JsonBytes>,
) -> Result<Option<Comparison>, Problem> {
    match (if_value, unless_value) {
        (None, None) => Ok(None),
        (Some(value), None) => Ok(Some(Comparison::Equal(value.into_bytes()?))),
        (None, Some(value)) => Ok(Some(Comparison::NotEqual(value.into_bytes()?))),
        (Some(_), Some(_)) => Err(several_conditions()),
    }
}

fn several_conditions() -> Problem {
    Problem::new(Code::Refused, "an operation has several conditions")
        .with_hint("send only one of `if_exists`, `if_value` and `unless_value`")
}

/// The result of one operation, or the results of a list of operations.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum OperationResult {
    One(OperationDocument),
    List {
        /// One item for each operation. A failed operation does not stop the others.
        results: Vec<ListedResult>,
    },
}

/// The result of one operation of a list.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum ListedResult {
    Done(OperationDocument),
    Failed {
        /// The reason why the operation failed.
        error: String,
        /// The code with which the operation would fail alone.
        code: Code,
    },
}

/// Returns the result of one operation.
fn document(result: TypedResult) -> Result<OperationDocument, Problem> {
    let value = result.and_then(|reply| match reply {
        TypedReply::Integer(integer) => Ok(Some(OperationValue::Integer(integer))),
        TypedReply::Previous(None) | TypedReply::Value(None, _) => Ok(None),
        TypedReply::Previous(Some(string)) | TypedReply::Value(Some(TypedValue::String(string)), _) => {
            Ok(Some(OperationValue::String(string.into())))
        }
        TypedReply::Value(Some(other), _) => {
            Err(TypedError::WrongType { expected: ValueType::String, found: other.value_type() })
        }
    });
    value.map(|result| OperationDocument { result }).map_err(|error| match error {
        TypedError::WrongType { .. } | TypedError::NotAnInteger => {
            Problem::new(Code::WrongType, error.to_string())
        }
        error => Problem::from_write_error(error.into()),
    })
}

/// Applies the operations in the request's body.
pub(crate) async fn apply(call: ApiCall) -> HandlerResult {
    let key = call.key()?;
    let headers = ChangeHeaders::from_call(&call)?;
    let (operations, is_list) = match TypedRequest::parse(&call)? {
        TypedRequest::One(operation) => (vec![operation], false),
        TypedRequest::List(operations) => (operations, true),
    };
    let operations = operations.into_iter().map(TypedOperation::decode).collect::<Result<Vec<_>, _>>()?;
    let is_read = operations.iter().all(TypedOp::is_read);
    let level = if is_read { AccessLevel::Read } else { AccessLevel::Write };
    call.principal.require("apply", Permission::Keys { level, bucket: &call.bucket(), prefix: &key })?;
    let mut bucket_client = BucketClient::for_change(&call, &headers, Some(&call.body)).await?;
    let kind = bucket_client.kind;
    let ApplyResult { mut replies, version, .. } = if kind.has_registers() {
        let scope =
            if is_read { WriteScope::Seen } else { WriteScope::of_register_list(headers.expect.as_ref()) };
        let change = match &mut bucket_client.session {
            Some(session) => session.apply_to_register(key, operations),
            None => bucket_client.client.apply_to_register(key, operations),
        };
        match headers.send(&call, scope, change, Some(&call.body)).await? {
            DecidedChange::Applied(applied) => applied,
            DecidedChange::Mismatch(response) => return Ok(bucket_client.with_session(response)),
        }
    } else if is_read {
        apply_once(&mut bucket_client, key, operations).await.map_err(Problem::from_read_error)?
    } else {
        idempotency::reject(&call, Some(IDEMPOTENT_ALTERNATIVE))?;
        call.reject_late_write(WriteScope::Any)?;
        let has_increment = operations.iter().any(|operation| matches!(operation, TypedOp::Increment { .. }));
        apply_once(&mut bucket_client, key, operations).await.map_err(
            |error| match Problem::from_write_error(error) {
                problem if problem.code == Code::Unknown && has_increment => {
                    problem.with_hint("if you repeat the increment, it may count twice")
                }
                problem => problem,
            },
        )?
    };
    let result = if let Some(only) = replies.pop_if(|_| !is_list) {
        OperationResult::One(document(only)?)
    } else {
        let failed = |problem: Problem| ListedResult::Failed { error: problem.detail, code: problem.code };
        let results =
            replies.into_iter().map(|reply| document(reply).map_or_else(failed, ListedResult::Done));
        OperationResult::List { results: results.collect() }
    };
    Ok(bucket_client.with_session(with_etag(json(&result), version)))
}

async fn apply_once(
    BucketClient { client, session, kind }: &mut BucketClient,
    key: Bytes,
    operations: Vec<TypedOp>,
) -> Result<ApplyResult, RequestError> {
    let request = match session {
        Some(session) => session.apply(key, operations),
        None => client.apply(key, operations),
    };
    request.bucket_kind(*kind).await
}
