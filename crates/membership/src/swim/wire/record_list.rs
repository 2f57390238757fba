//! The record list: a compact encoding of members with their records.
//!
//! A joining node receives 100 members in two packets, and fewer packets mean fewer chances of loss. Each
//! entry is delta-encoded against the previous one, and the first entry against a fixed placeholder. A flag
//! bit that is set means that the field is present. The layout, with sizes in bytes:
//!
//! ```text
//! entry   flags (1, one bit per field)
//!         | name: last byte (1), or length of the common prefix (1) and the suffix (2-65)
//!         | directory id (8, big-endian)
//!         | host: last byte (1), or the full IP address (5 or 17)
//!         | the other fields that are present, in the order of their bits: ports (2, big-endian),
//!           generation (1-10, as a difference), and the rest as in records and updates (postcard)
//! ```

use std::iter;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{MEMBERS_MAX, WireError, encode};
use crate::identity::Name;
use crate::ring::Tokens;
use crate::swim::member::Member;
use crate::swim::record::{Generation, Incarnation, MemberRecord};
use crate::swim::update::{ClaimedState, Update};

/// If clear, the name differs from the previous entry's only in its last byte.
const NAME: u8 = 1;
/// If clear, the IP address differs from the previous entry's only in its last byte.
const HOST: u8 = 1 << 1;
/// If clear, the port equals the previous entry's.
const PORT: u8 = 1 << 2;
/// If clear, the gossip address has the same IP address as the data endpoint.
const GOSSIP_HOST: u8 = 1 << 3;
/// If clear, the gossip port equals the previous entry's.
const GOSSIP_PORT: u8 = 1 << 4;
/// If clear, the generation equals the previous entry's.
const GENERATION: u8 = 1 << 5;
/// If clear, the member is alive with incarnation 0.
const CLAIM: u8 = 1 << 6;
/// If clear, the revision, tokens and version equal the previous entry's. An explicit token list is always
/// present: if one bit could stand for a thousand tokens, a short message could exhaust memory.
const REST: u8 = 1 << 7;

/// A member's state together with its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::swim) struct FullUpdate {
    pub(in crate::swim) record: Arc<MemberRecord>,
    pub(in crate::swim) incarnation: Incarnation,
    pub(in crate::swim) claim: ClaimedState,
}

impl FullUpdate {
    pub(in crate::swim) fn from_member(member: &Member) -> Self {
        let Update { incarnation, claim, .. } = member.update;
        Self { record: Arc::clone(&member.record), incarnation, claim }
    }

    pub(in crate::swim) fn update(&self) -> Update {
        let subject = self.record.id();
        let record_version = self.record.record_version();
        Update { subject, record_version, incarnation: self.incarnation, claim: self.claim }
    }
}

pub(super) fn write(list: &[FullUpdate]) -> Vec<u8> {
    entries(list).flatten().collect()
}

/// Returns the number of leading entries that can be encoded in `capacity` bytes.
pub(super) fn count_fitting(list: &[FullUpdate], mut capacity: usize) -> usize {
    let fits = |entry: &Vec<u8>| match capacity.checked_sub(entry.len()) {
        Some(left) => {
            capacity = left;
            true
        }
        None => false,
    };
    entries(list).take_while(fits).count()
}

pub(super) fn read(bytes: &[u8]) -> Result<Vec<FullUpdate>, WireError> {
    let mut list: Vec<FullUpdate> = Vec::new();
    let placeholder = placeholder();
    let mut reader = Reader { flags: 0, rest: bytes };
    while !reader.rest.is_empty() {
        if list.len() == MEMBERS_MAX {
            return Err(WireError::OutOfRange(format!(
                "the member list exceeds the limit of {MEMBERS_MAX} members"
            )));
        }
        let full_update = read_entry(&mut reader, list.last().map_or(&placeholder, |it| &it.record))?;
        full_update.record.validate()?;
        list.push(full_update);
    }
    Ok(list)
}

fn entries(list: &[FullUpdate]) -> impl Iterator<Item = Vec<u8>> {
    let mut previous = Arc::new(placeholder());
    list.iter().map(move |full_update| {
        let entry = write_entry(&previous, full_update);
        previous = Arc::clone(&full_update.record);
        entry
    })
}

fn write_entry(previous: &MemberRecord, full_update: &FullUpdate) -> Vec<u8> {
    let FullUpdate { record, incarnation, claim } = full_update;
    let mut writer = Writer { flags: 0, fields: Vec::new() };
    let name = record.name.as_str();
    let previous_name = previous.name.as_str();
    match name.as_bytes().split_last() {
        Some((last, start)) if previous_name.as_bytes().split_last().is_some_and(|it| it.1 == start) => {
            writer.put(last);
        }
        _ => {
            let same = iter::zip(name.bytes(), previous_name.bytes())
                .take_while(|(byte, previous_byte)| byte == previous_byte);
            let (same, rest) = name.split_at(same.count());
            writer.put_field(NAME, &(same.len(), rest));
        }
    }
    writer.put(&record.directory_id.to_be_bytes());
    let host = record.address.ip();
    if with_last_byte(previous.address.ip(), last_byte(host)) == host {
        writer.put(&last_byte(host));
    } else {
        writer.put_field(HOST, &host);
    }
    let port = |address: SocketAddr| address.port().to_be_bytes();
    writer.put_field_if_changed(PORT, &port(previous.address), &port(record.address));
    writer.put_field_if_changed(GOSSIP_HOST, &host, &record.gossip.ip());
    writer.put_field_if_changed(GOSSIP_PORT, &port(previous.gossip), &port(record.gossip));
    // Members that started at about the same time have generations that differ little.
    let generation = record.generation.get().cast_signed() - previous.generation.get().cast_signed();
    writer.put_field_if_changed(GENERATION, &0, &generation);
    writer.put_field_if_changed(
        CLAIM,
        &(Incarnation::default(), ClaimedState::Alive),
        &(*incarnation, *claim),
    );
    let rest = (record.revision, &record.tokens, &record.version);
    if is_explicit(&record.tokens) {
        writer.put_field(REST, &rest);
    } else {
        writer.put_field_if_changed(REST, &(previous.revision, &previous.tokens, &previous.version), &rest);
    }
    [&[writer.flags], &writer.fields[..]].concat()
}

fn read_entry(reader: &mut Reader<'_>, previous: &MemberRecord) -> Result<FullUpdate, WireError> {
    reader.flags = reader.read()?;
    let mut name = previous.name.as_str().to_owned();
    if reader.has_field(NAME) {
        let (same, rest): (usize, &str) = reader.read()?;
        name.truncate(same);
        name.push_str(rest);
    } else {
        name.pop();
        name.push(reader.read::<u8>()?.into());
    }
    let name = Name::new(name)?;
    let directory_id = u64::from_be_bytes(reader.read()?);
    let host = if reader.has_field(HOST) {
        reader.read()?
    } else {
        with_last_byte(previous.address.ip(), reader.read()?)
    };
    let port = u16::from_be_bytes(reader.read_field_or(PORT, previous.address.port().to_be_bytes())?);
    let gossip_host = reader.read_field_or(GOSSIP_HOST, host)?;
    let gossip_port =
        u16::from_be_bytes(reader.read_field_or(GOSSIP_PORT, previous.gossip.port().to_be_bytes())?);
    let address = SocketAddr::new(host, port);
    let gossip = SocketAddr::new(gossip_host, gossip_port);
    let generation = previous.generation.get().saturating_add_signed(reader.read_field_or(GENERATION, 0)?);
    let generation = Generation::new(generation)?;
    let (incarnation, claim) = reader.read_field_or(CLAIM, (Incarnation::default(), ClaimedState::Alive))?;
    if is_explicit(&previous.tokens) && !reader.has_field(REST) {
        return Err(WireError::OutOfRange("a token list is missing".to_owned()));
    }
    let rest = (previous.revision, previous.tokens.clone(), previous.version.clone());
    let (revision, tokens, version) = reader.read_field_or(REST, rest)?;
    let record = MemberRecord { name, directory_id, generation, revision, address, gossip, tokens, version };
    Ok(FullUpdate { record: Arc::new(record), incarnation, claim })
}

struct Writer {
    flags: u8,
    fields: Vec<u8>,
}

impl Writer {
    fn put(&mut self, value: &impl Serialize) {
        self.fields.extend(encode(value));
    }

    fn put_field(&mut self, field: u8, value: &impl Serialize) {
        self.flags |= field;
        self.put(value);
    }

    fn put_field_if_changed<T: Serialize + PartialEq>(&mut self, field: u8, previous: &T, value: &T) {
        if value != previous {
            self.put_field(field, value);
        }
    }
}

struct Reader<'a> {
    flags: u8,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn has_field(&self, field: u8) -> bool {
        self.flags & field != 0
    }

    fn read<T: Deserialize<'a>>(&mut self) -> Result<T, WireError> {
        let (value, rest) = postcard::take_from_bytes(self.rest)?;
        self.rest = rest;
        Ok(value)
    }

    fn read_field_or<T: Deserialize<'a>>(&mut self, field: u8, previous: T) -> Result<T, WireError> {
        if self.has_field(field) { self.read() } else { Ok(previous) }
    }
}

fn is_explicit(tokens: &Tokens) -> bool {
    matches!(tokens, Tokens::Explicit(_))
}

fn last_byte(host: IpAddr) -> u8 {
    match host {
        IpAddr::V4(host) => {
            let [.., last] = host.octets();
            last
        }
        IpAddr::V6(host) => {
            let [.., last] = host.octets();
            last
        }
    }
}

fn with_last_byte(host: IpAddr, byte: u8) -> IpAddr {
    match host {
        IpAddr::V4(host) => {
            let [a, b, c, _] = host.octets();
            [a, b, c, byte].into()
        }
        IpAddr::V6(host) => {
            let mut octets = host.octets();
            let [.., last] = &mut octets;
            *last = byte;
            octets.into()
        }
    }
}

/// Returns the record against which the first entry is encoded.
fn placeholder() -> MemberRecord {
    let unspecified = SocketAddr::from(([0, 0, 0, 0], 0));
    MemberRecord {
        name: Name::new("-").expect("a dash is a valid name"),
        directory_id: 0,
        generation: Generation::default(),
        revision: 0,
        address: unspecified,
        gossip: unspecified,
        tokens: Tokens::Derived { count: 0 },
        version: String::new(),
    }
}

#[cfg(test)]
mod tests;
