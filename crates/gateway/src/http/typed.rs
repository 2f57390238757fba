//! The handler for `POST` to a key of a typed bucket.

use chinwag_client::typed::{TypedError, TypedOp, TypedReply};
use chinwag_protocol::stall::WriteScope;
use hyper::http::header::{IF_MATCH, IF_NONE_MATCH};
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Number, Value};

use super::call::{ApiCall, HandlerResult};
use super::idempotency;
use super::keys::{BucketClient, TtlParameter};
use super::problem::{Code, Problem};
use super::response::json;
use crate::documents::{HashFields, JsonBytes, OperationDocument};

const IDEMPOTENT_ALTERNATIVE: &str = "remove the header. To count each event once, add its ID to a set and count \
    the members, or keep the number in a register and write it with If-Match and Idempotency-Key";

/// One operation, or a list of operations that are applied in order and as one write.
#[derive(Debug, JsonSchema)]
#[serde(untagged)]
pub(crate) enum TypedRequest {
    One(TypedOperation),
    List(#[schemars(length(min = 1, max = 1024))] Vec<TypedOperation>),
}

impl TypedRequest {
    /// A derived parser would hide the cause of an error, and would accept `["increment"]` as an operation.
    fn parse(body: Value) -> Result<Self, Problem> {
        let operation = |value: Value| {
            if !value.is_object() {
                return Err(Problem::new(Code::Invalid, "an operation must be a JSON object")
                    .with_hint(r#"send an object such as {"op": "increment"}, or a list of such objects"#));
            }
            serde_json::from_value(value)
                .map_err(|error| Problem::new(Code::Invalid, format!("invalid JSON body: {error}")))
        };
        match body {
            Value::Array(list) => list.into_iter().map(operation).collect::<Result<_, _>>().map(Self::List),
            one => operation(one).map(Self::One),
        }
    }
}

/// An operation on a counter, a set or a hash.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum TypedOperation {
    /// Adds to a counter, which starts at 0. The result is the new value, as the coordinator knows it.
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
    /// Changes the key's expiry. The result is 1, or 0 if the key does not exist.
    Expire {
        /// The time to live, such as `30m`, or `off` for no expiry.
        #[schemars(with = "String", regex(pattern = "^(off|[1-9][0-9]{0,12}(ms|s|m|h|d))$"))]
        ttl: TtlParameter,
    },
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
            Self::Increment { by, field } => TypedOp::Increment {
                field: field.map(JsonBytes::into_bytes).transpose()?,
                by: by.unwrap_or(1),
            },
            Self::AddMembers { members } => TypedOp::AddMembers(all(members)?),
            Self::RemoveMembers { members } => TypedOp::RemoveMembers(all(members)?),
            Self::SetFields { fields } => TypedOp::SetFields(fields.decode()?),
            Self::RemoveFields { fields } => TypedOp::RemoveFields(all(fields)?),
            Self::Expire { ttl: TtlParameter(expiry) } => TypedOp::Expire(expiry, Vec::new()),
        })
    }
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
#[serde(rename_all = "snake_case")]
pub(crate) enum ListedResult {
    /// The new value of a counter, or a count.
    Result(i64),
    /// The reason why the operation failed.
    Error(String),
}

impl From<Result<TypedReply, TypedError>> for ListedResult {
    fn from(reply: Result<TypedReply, TypedError>) -> Self {
        match reply {
            Ok(TypedReply::Integer(result)) => Self::Result(result),
            Ok(_) => Self::Error("the reply is not an integer".to_owned()),
            Err(error) => Self::Error(error.to_string()),
        }
    }
}

/// Applies the operations in the request's body. They are never resent.
pub(crate) async fn apply(call: ApiCall) -> HandlerResult {
    idempotency::reject(&call, Some(IDEMPOTENT_ALTERNATIVE))?;
    let key = call.key()?;
    for (header, name) in [(IF_MATCH, "If-Match"), (IF_NONE_MATCH, "If-None-Match")] {
        if call.header_items(header).next().is_some() {
            return Err(Problem::new(Code::WrongKind, format!("a typed operation does not support {name}"))
                .with_hint("for a conditional write, use PUT in a register bucket"));
        }
    }
    let (operations, is_list) = match TypedRequest::parse(call.json()?)? {
        TypedRequest::One(operation) => (vec![operation], false),
        TypedRequest::List(operations) => (operations, true),
    };
    let operations = operations.into_iter().map(TypedOperation::decode).collect::<Result<Vec<_>, _>>()?;
    let has_increment = operations.iter().any(|operation| matches!(operation, TypedOp::Increment { .. }));
    let mut bucket_client = BucketClient::from_call(&call).await?;
    call.reject_late_write(WriteScope::Any)?;
    let request = match &mut bucket_client.session {
        Some(session) => session.apply(key, operations),
        None => bucket_client.client.apply(key, operations),
    };
    let applied = request.await.map_err(|error| match Problem::from_write_error(error) {
        problem if problem.code == Code::Unknown && has_increment => {
            problem.with_hint("if you repeat the increment, it may count twice")
        }
        problem => problem,
    })?;
    if is_list {
        let results = applied.replies.into_iter().map(ListedResult::from).collect();
        return Ok(bucket_client.with_session(json(&OperationResult::List { results })));
    }
    if let [Err(error @ (TypedError::WrongType { .. } | TypedError::NotAnInteger))] = applied.replies[..] {
        return Err(Problem::new(Code::WrongType, error.to_string()));
    }
    let result = applied.integer().map_err(Problem::from_write_error)?;
    Ok(bucket_client.with_session(json(&OperationResult::One(OperationDocument { result }))))
}
