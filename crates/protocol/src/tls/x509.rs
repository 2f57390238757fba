//! The fields of an X.509 certificate (RFC 5280, section 4.1) that rustls does not expose.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::ext::pkix::name::DirectoryString;

/// The maximum length of a common name.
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
    let certificate = Certificate::from_der(certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_unix_duration())
}

/// Returns the common name of a certificate's subject, if the subject has exactly one.
pub(super) fn common_name(certificate: &[u8]) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let subject = certificate.tbs_certificate().subject();
    let mut names = subject.iter().filter(|attribute| attribute.oid == COMMON_NAME);
    let (Some(name), None) = (names.next(), names.next()) else { return None };
    let name = String::from(DirectoryString::try_from(&name.value).ok()?);
    (name.len() <= COMMON_NAME_BYTES_MAX).then_some(name)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, date_time_ymd};

    use super::*;
    use crate::tls::ed25519;

    const IN_2027: Duration = Duration::from_secs(1_800_000_000);
    /// Times from 2050 on have another encoding.
    const IN_2065: Duration = Duration::from_secs(3_000_000_000);

    /// Returns a certificate with up to two common names.
    fn certificate(names: &[&str], expiry: Duration) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(1970, 1, 1) + expiry;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "shop");
        let attributes = [DnType::CommonName, DnType::CustomDnType(vec![2, 5, 4, 3])];
        for (attribute, &name) in attributes.into_iter().zip(names) {
            params.distinguished_name.push(attribute, name);
        }
        params.self_signed(&ed25519([1; 32]).unwrap()).unwrap().into()
    }

    #[test]
    fn common_name_must_be_unique_and_short() {
        let name = |names: &[&str]| common_name(&certificate(names, IN_2027));
        assert_eq!(name(&["alice"]).as_deref(), Some("alice"));
        for names in [&[][..], &["alice", "admin"], &[&"a".repeat(COMMON_NAME_BYTES_MAX + 1)]] {
            assert_eq!(name(names), None, "{names:?}");
        }
    }

    #[test]
    fn expiry_is_the_earliest_or_zero_if_a_certificate_is_malformed() {
        let late = certificate(&[], IN_2065);
        assert_eq!(earliest_expiry([&late]), IN_2065);
        assert_eq!(earliest_expiry([&late, &certificate(&[], IN_2027)]), IN_2027);
        for length in 0..late.len() {
            assert_eq!(earliest_expiry([&late, &late[..length].into()]), Duration::ZERO);
        }
    }
}
