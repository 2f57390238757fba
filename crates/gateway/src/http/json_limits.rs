//! Limits on the number of items in a JSON body. A parsed item takes many times the memory of its text, so a first
//! pass counts the items without keeping them.

use std::fmt;

use chinwag_protocol::typed::{NAMES_MAX, OPERATIONS_MAX};
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// The most items in all lists and objects together. A field of a hash may be a pair, which is three items. An operation
/// has fewer than 16 further items.
const ITEMS_MAX: usize = 3 * NAMES_MAX + 16 * OPERATIONS_MAX;
/// The most lists and objects. Each takes the memory of several items.
const CONTAINERS_MAX: usize = NAMES_MAX + 4 * OPERATIONS_MAX;

/// Fails if `body` is a list of more than `list_max` items, has another list or object of more than [`NAMES_MAX`] items,
/// or is too large in total.
pub(crate) fn check(body: &[u8], list_max: usize) -> serde_json::Result<()> {
    ItemCounter { length_max: list_max, total: &mut Totals::default() }
        .deserialize(&mut serde_json::Deserializer::from_slice(body))
}

/// Counts the items of one value.
struct ItemCounter<'a> {
    length_max: usize,
    total: &'a mut Totals,
}

#[derive(Default)]
struct Totals {
    items: usize,
    containers: usize,
}

impl ItemCounter<'_> {
    /// Counts the items that `next` reads, until it returns `None`.
    fn count<E: Error>(
        self,
        mut next: impl FnMut(ItemCounter<'_>) -> Result<Option<()>, E>,
    ) -> Result<(), E> {
        let check = |count, limit, noun| match count <= limit {
            true => Ok(()),
            false => Err(E::custom(format!("the body exceeds the limit of {limit} {noun}"))),
        };
        self.total.containers += 1;
        check(self.total.containers, CONTAINERS_MAX, "lists and objects")?;
        let mut length = 0;
        while next(ItemCounter { length_max: NAMES_MAX, total: self.total })?.is_some() {
            length += 1;
            self.total.items += 1;
            check(length, self.length_max, "items in a list or object")?;
            check(self.total.items, ITEMS_MAX, "items")?;
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for ItemCounter<'_> {
    type Value = ();

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

/// Defines the methods of a visitor that ignore a value without items.
macro_rules! ignore {
    ($($method:ident($($value:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $value)?) -> Result<(), E> { Ok(()) })*
    };
}

impl<'de> Visitor<'de> for ItemCounter<'_> {
    type Value = ();

    ignore!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        self.count(|item| list.next_element_seed(item))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        self.count(|item| object.next_key::<IgnoredAny>()?.map(|_| object.next_value_seed(item)).transpose())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(item: &str, length: usize) -> String {
        format!("[{}]", vec![item; length].join(","))
    }

    #[test]
    fn body_is_refused_at_the_first_item_past_a_limit() {
        let pairs = list(r#"["a","b"]"#, NAMES_MAX);
        for body in [list("null", 10), format!(r#"{{"op":"set_fields","fields":{pairs}}}"#)] {
            check(body.as_bytes(), 10).unwrap();
        }
        for (body, limit) in [
            (list("1.5", 11), 10),
            (list(&list("true", NAMES_MAX + 1), 1), NAMES_MAX),
            (list(&list("-1", NAMES_MAX), 4), ITEMS_MAX),
            (list(&list(r#"{"":0}"#, NAMES_MAX), 2), CONTAINERS_MAX),
        ] {
            // The count never reaches the malformed end.
            let error =
                check(format!("{},!", &body[..body.len() - 1]).as_bytes(), 10).unwrap_err().to_string();
            assert!(error.contains(&format!("limit of {limit} ")), "{error}");
        }
    }
}
