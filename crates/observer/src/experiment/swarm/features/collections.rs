//! The cases in which a key accumulates items. Each write adds an item of its own, so a read shows exactly which
//! writes have taken effect, and how often.

use bytes::Bytes;
use chinwag_client::typed::{Expiry, TypedOp, TypedValue};
use chinwag_client::{Client, GetResult};

use super::{LONG_TTL, PAUSE, SHORT_TTL};
use crate::experiment::swarm::case::{Case, CaseResult, WriteEffect, check};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CollectionType {
    Siblings,
    /// Each item is one decimal digit of the sum.
    Counter,
    Set,
    Hash,
}

impl CollectionType {
    /// The operation that adds an item; `None` outside typed buckets.
    fn addition(self, item: u32) -> Option<TypedOp> {
        match self {
            Self::Siblings => None,
            Self::Counter => Some(TypedOp::Increment { field: None, by: 10_i64.pow(item) }),
            Self::Set => Some(TypedOp::AddMembers(vec![item_name(item)])),
            Self::Hash => Some(TypedOp::SetFields(vec![(item_name(item), "value".into())])),
        }
    }

    /// How often `found` contains an item.
    fn count(self, found: &GetResult, item: u32) -> CaseResult<usize> {
        let name = item_name(item);
        Ok(match (self, found.clone().into_value()) {
            (Self::Siblings, _) => found.siblings.iter().filter(|sibling| sibling.value == name).count(),
            (_, None) => 0,
            (Self::Set, Some(TypedValue::Set(members))) => members.contains(&name).into(),
            (Self::Hash, Some(TypedValue::Hash(fields))) => fields.contains_key(&name).into(),
            (Self::Counter, Some(TypedValue::String(sum))) if sum.iter().all(u8::is_ascii_digit) => {
                sum.iter().nth_back(item as usize).map_or(0, |digit| (digit - b'0').into())
            }
            (_, Some(value)) => return Err(format!("the key has the impossible value {value:?}")),
        })
    }
}

fn item_name(item: u32) -> Bytes {
    item.to_string().into()
}

/// A key, and what its client knows about each item.
pub(super) struct Collection {
    kind: CollectionType,
    bucket: String,
    key: String,
    items: Vec<WriteEffect>,
}

impl Collection {
    pub(super) fn new(case: &Case<'_>, kind: CollectionType) -> Self {
        let bucket = if kind == CollectionType::Siblings { "siblings" } else { "typed" };
        Self { kind, bucket: bucket.to_owned(), key: case.name.clone(), items: Vec::new() }
    }

    /// Adds the next item. With `expiry`, the same request also sets the expiry of a typed key.
    async fn add(&mut self, case: &mut Case<'_>, expiry: Option<Expiry>) {
        let item = u32::try_from(self.items.len()).expect("a case has few items");
        let add = async |client: Client| match self.kind.addition(item) {
            Some(addition) => {
                let expire = expiry.map(|expiry| TypedOp::Expire(expiry, Vec::new()));
                client
                    .apply(self.key.clone(), [addition].into_iter().chain(expire))
                    .await?
                    .integer()
                    .map(drop)
            }
            None => client.put(self.key.clone(), item_name(item)).await.map(drop),
        };
        let effect = case.write(&self.bucket, &format!("add item {item} ({:?})", self.kind), add).await;
        self.items.push(effect);
    }

    pub(super) async fn add_several(&mut self, case: &mut Case<'_>, count: usize) {
        for _ in 0..count {
            case.pause(PAUSE).await;
            self.add(case, None).await;
        }
    }

    /// Checks that `found` has each item whose write is known to be at least `required`.
    pub(super) fn check(&self, found: &GetResult, required: WriteEffect) -> CaseResult {
        for (item, &effect) in (0..).zip(&self.items) {
            let count = self.kind.count(found, item)?;
            check(count > 0 || effect < required, &format!("the acknowledged item {item} is missing"))?;
            check(
                count == 0 || effect != WriteEffect::Rejected,
                &format!("the rejected or deleted item {item} is present"),
            )?;
            check(count <= 1, &format!("item {item} counts {count} times"))?;
        }
        Ok(())
    }

    pub(super) fn bucket(&self) -> &str {
        &self.bucket
    }

    /// Checks that a strict read of the first item returns that item as a whole read would, and no other
    /// item.
    async fn check_one_item(&self, case: &mut Case<'_>) -> CaseResult {
        let read = async |client: Client| {
            client.bucket(&self.bucket).get(self.key.clone()).entries([item_name(0)]).await
        };
        let Ok(found) = case.send("strict get of item 0", read).await else { return Ok(()) };
        let mut items = vec![WriteEffect::Rejected; self.items.len()];
        items[0] = self.items[0];
        Self { kind: self.kind, bucket: self.bucket.clone(), key: self.key.clone(), items }
            .check(&found, WriteEffect::Visible)
    }

    async fn check_finally(&self, case: &mut Case<'_>) -> CaseResult {
        self.check(&case.final_value(&self.bucket).await?, WriteEffect::Durable)
    }
}

/// Each acknowledged item counts exactly once, and a strict read finds all strict writes.
pub(super) async fn grow(case: &mut Case<'_>, kind: CollectionType) -> CaseResult {
    let mut collection = Collection::new(case, kind);
    for _ in 0..4 {
        collection.add_several(case, 2).await;
        if let Ok(found) = case.get(&collection.bucket).await {
            collection.check(&found, WriteEffect::Visible)?;
        }
    }
    if matches!(kind, CollectionType::Set | CollectionType::Hash) {
        collection.check_one_item(case).await?;
    }
    collection.check_finally(case).await
}

/// The items that a delete has observed never return, and the items that it does not name stay.
pub(super) async fn delete(case: &mut Case<'_>) -> CaseResult {
    let kind = case.pick(&[
        CollectionType::Siblings,
        CollectionType::Counter,
        CollectionType::Set,
        CollectionType::Hash,
    ]);
    let mut collection = Collection::new(case, kind);
    collection.add_several(case, 3).await;
    case.pause(PAUSE).await;
    let key = case.name.clone();
    let (operation, item_count) = match (kind, case.pick(&[false, true])) {
        (CollectionType::Set, true) => (TypedOp::RemoveMembers(vec![item_name(0)]), 1),
        (CollectionType::Hash, true) => (TypedOp::RemoveFields(vec![item_name(0)]), 1),
        _ => (TypedOp::Delete, collection.items.len()),
    };
    let delete = async |client: Client| match kind {
        CollectionType::Siblings => {
            client.delete(key.clone(), client.get(key).await?.context).await.map(drop)
        }
        _ => client.apply(key, [operation]).await.map(drop),
    };
    let deletion =
        case.write(&collection.bucket, &format!("delete the first {item_count} items"), delete).await;
    for item in &mut collection.items[..item_count] {
        *item = match (deletion, *item) {
            (WriteEffect::Rejected, unchanged) => unchanged,
            (WriteEffect::Visible, WriteEffect::Visible) | (_, WriteEffect::Rejected) => {
                WriteEffect::Rejected
            }
            _ => WriteEffect::Possible,
        };
    }
    collection.check_finally(case).await
}

/// After an acknowledged extension, a key outlives its old TTL, even if replicas that missed the extension write to it.
pub(super) async fn extend_ttl(case: &mut Case<'_>) -> CaseResult {
    let kind = case.pick(&[CollectionType::Counter, CollectionType::Set, CollectionType::Hash]);
    let mut collection = Collection::new(case, kind);
    collection.add(case, Some(Expiry::After(SHORT_TTL))).await;
    case.pause(SHORT_TTL).await;
    let expiry = case.pick(&[Expiry::Never, Expiry::After(LONG_TTL)]);
    let mut was_found = false;
    let extend = async |client: Client| {
        client.expire(collection.key.clone(), expiry).await.map(|found| was_found = found)
    };
    if case.write(&collection.bucket, "extend the TTL", extend).await < WriteEffect::Durable || !was_found {
        return Ok(());
    }
    let count = case.pick(&[0, 6, 6]);
    collection.add_several(case, count).await;
    collection.check_finally(case).await
}
