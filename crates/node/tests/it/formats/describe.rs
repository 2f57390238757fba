//! A deserializer that describes postcard bytes as text, and records which enum variants they contain.
//!
//! Postcard encodes fields and variants by position, so bytes still decode after two fields of one type, or two
//! variants of one shape, have changed places. The description names each position, and reveals such a change.

use std::collections::BTreeMap;
use std::convert::Infallible;

use postcard::de_flavors::Slice;
use postcard::{DeserializerError, UnexpectedEnd};
use serde::Deserialize;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

type Error = DeserializerError<UnexpectedEnd, Infallible>;
type Result<T> = std::result::Result<T, Error>;
type Names = &'static [&'static str];

/// For each variant of each enum that has occurred, as `Enum::Variant`, whether the variant has occurred too.
pub(super) type VariantCoverage = BTreeMap<String, bool>;

/// Decodes `bytes` as a `T`, and returns the name, type and value of each part.
pub(super) fn describe<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
    coverage: &mut VariantCoverage,
) -> Result<String> {
    let mut describer =
        Describer { input: postcard::Deserializer::from_bytes(bytes), text: String::new(), coverage };
    T::deserialize(&mut describer)?;
    Ok(describer.text)
}

struct Describer<'a, 'de> {
    input: postcard::Deserializer<'de, Slice<'de>>,
    text: String,
    coverage: &'a mut VariantCoverage,
}

impl<'a, 'de> Describer<'a, 'de> {
    fn read<T: Deserialize<'de>>(&mut self) -> Result<T> {
        T::deserialize(&mut self.input)
    }

    /// Lets `visit` read `count` items, which have the names `fields` if they belong to a struct.
    fn items<T>(
        &mut self,
        [open, close]: [char; 2],
        count: usize,
        fields: Names,
        visit: impl FnOnce(Items<'_, 'a, 'de>) -> Result<T>,
    ) -> Result<T> {
        self.text.push(open);
        let value = visit(Items { describer: self, fields, count, index: 0 })?;
        self.text.push(close);
        Ok(value)
    }
}

macro_rules! primitives {
    ($($method:ident, $visit:ident, $type:ty, $format:literal;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            let value: $type = self.read()?;
            self.text += &format!($format, value);
            visitor.$visit(value)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Describer<'_, 'de> {
    type Error = Error;

    primitives! {
        deserialize_bool, visit_bool, bool, "{}";
        deserialize_u8, visit_u8, u8, "{}u8";
        deserialize_u16, visit_u16, u16, "{}u16";
        deserialize_u32, visit_u32, u32, "{}u32";
        deserialize_u64, visit_u64, u64, "{}u64";
        deserialize_u128, visit_u128, u128, "{}u128";
        deserialize_i64, visit_i64, i64, "{}i64";
        deserialize_i128, visit_i128, i128, "{}i128";
        deserialize_f64, visit_f64, f64, "{}f64";
        deserialize_string, visit_string, String, "{:?}";
        deserialize_byte_buf, visit_byte_buf, Vec<u8>, "bytes{:?}";
    }

    // No message contains these types.
    serde::forward_to_deserialize_any!(i8 i16 i32 f32 char str bytes unit_struct identifier ignored_any);

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(Error::UnsupportedDeserAny)
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_some = self.read()?;
        self.text += if is_some { "Some " } else { "None" };
        if is_some { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let count = self.read()?;
        self.items(['[', ']'], count, &[], |items| visitor.visit_seq(items))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let count = self.read()?;
        self.items(['[', ']'], count, &[], |items| visitor.visit_map(items))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.items(['(', ')'], count, &[], |items| visitor.visit_seq(items))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value> {
        self.items(['{', '}'], fields.len(), fields, |items| visitor.visit_seq(items))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, name: &str, variants: Names, visitor: V) -> Result<V::Value> {
        let index: usize = self.read()?;
        self.text += variants.get(index).ok_or_else(|| Error::custom("unknown variant"))?;
        for (other_index, variant) in variants.iter().enumerate() {
            *self.coverage.entry(format!("{name}::{variant}")).or_default() |= other_index == index;
        }
        visitor.visit_enum(Variant { describer: self, index })
    }
}

/// The items of a sequence, tuple, struct or map.
struct Items<'b, 'a, 'de> {
    describer: &'b mut Describer<'a, 'de>,
    fields: Names,
    count: usize,
    index: usize,
}

impl<'de> SeqAccess<'de> for Items<'_, '_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.index == self.count {
            return Ok(None);
        }
        if self.index > 0 {
            self.describer.text += ", ";
        }
        if let Some(field) = self.fields.get(self.index) {
            self.describer.text += &format!("{field}: ");
        }
        self.index += 1;
        seed.deserialize(&mut *self.describer).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_, '_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.describer.text += " => ";
        seed.deserialize(&mut *self.describer)
    }
}

/// An enum's variant whose index has been read.
struct Variant<'b, 'a, 'de> {
    describer: &'b mut Describer<'a, 'de>,
    index: usize,
}

impl<'de> EnumAccess<'de> for Variant<'_, '_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(IntoDeserializer::<Error>::into_deserializer(self.index))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, '_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.describer.items(['(', ')'], 1, &[], |items| seed.deserialize(items.describer))
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.describer.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        self.describer.deserialize_struct("", fields, visitor)
    }
}
