//! The fields of an X.509 certificate (RFC 5280, section 4.1) that rustls does not expose.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use yasna::Tag;
use yasna::tags::TAG_SEQUENCE;

/// The positions of two fields among the sequences of `tbsCertificate`.
const VALIDITY: usize = 2;
const SUBJECT: usize = 3;
/// The object identifier `id-at-commonName`, and the attribute's maximum length.
const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
const COMMON_NAME_BYTES_MAX: usize = 64;

/// Returns the earliest expiry of `certificates`, as the time since the Unix epoch. Returns zero if there is no
/// certificate or one is malformed, so that an unknown expiry raises an alert.
pub fn earliest_expiry<'a>(certificates: impl IntoIterator<Item = &'a CertificateDer<'a>>) -> Duration {
    certificates
        .into_iter()
        .map(|certificate| certificate_expiry(certificate))
        .min()
        .flatten()
        .unwrap_or_default()
}

fn certificate_expiry(certificate: &[u8]) -> Option<Duration> {
    let (_, end) = elements(&field(certificate, VALIDITY)?)?.pop()?;
    let before_2050 = yasna::parse_der(&end, |reader| Ok(*reader.read_utctime()?.datetime()));
    let end = before_2050
        .or_else(|_| yasna::parse_der(&end, |reader| Ok(*reader.read_generalized_time()?.datetime())));
    end.ok()?.unix_timestamp().try_into().ok().map(Duration::from_secs)
}

/// Returns the common name of a certificate's subject, if the subject has exactly one.
pub(super) fn common_name(certificate: &[u8]) -> Option<String> {
    let read_attribute = |reader: yasna::BERReader<'_, '_>| {
        reader.read_sequence(|reader| Ok((reader.next().read_oid()?, reader.next().read_tagged_der()?)))
    };
    let attributes = yasna::parse_der(&field(certificate, SUBJECT)?, |reader| {
        reader.collect_sequence_of(|reader| reader.collect_set_of(read_attribute))
    });
    let mut names = attributes.ok()?.into_iter().flatten().filter(|(id, _)| *id.components() == COMMON_NAME);
    let (Some((_, name)), None) = (names.next(), names.next()) else { return None };
    name.as_str().filter(|name| name.len() <= COMMON_NAME_BYTES_MAX).map(str::to_owned)
}

fn field(certificate: &[u8], position: usize) -> Option<Vec<u8>> {
    let fields = elements(&elements(certificate)?.first()?.1)?;
    fields.into_iter().filter(|(tag, _)| *tag == TAG_SEQUENCE).nth(position).map(|(_, der)| der)
}

fn elements(sequence: &[u8]) -> Option<Vec<(Tag, Vec<u8>)>> {
    yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|reader| Ok((reader.lookahead_tag()?, reader.read_der()?)))
    })
    .ok()
}
