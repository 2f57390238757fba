//! The pages in which an engine returns a range of records, and the limits that bound the time of one page.

use bytes::Bytes;

/// The most deletion markers that one page skips.
const SKIPPED_MAX: usize = 512;

/// Pairs of key and record, in key order.
pub type RecordPage = Vec<(Bytes, Bytes)>;

/// The result of [`Engine::scan_page`](super::Engine::scan_page).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// The records.
    pub records: RecordPage,
    /// The key at which the next page begins, or `None` if the range has no further record. Unless the page has
    /// reached its limit, this key has no record.
    pub next: Option<Bytes>,
}

impl ScanPage {
    /// Returns the key *after* which the next page begins, given the `limit` of this page.
    pub(crate) fn last_examined(&self, limit: ScanLimit) -> Option<&Bytes> {
        let next = self.next.as_ref()?;
        let is_full = self.records.len() >= limit.records || self.bytes() >= limit.bytes;
        if is_full { self.records.last().map(|(key, _)| key) } else { Some(next) }
    }

    /// The total length of the records, without their keys.
    pub(crate) fn bytes(&self) -> usize {
        self.records.iter().map(|(_, record)| record.len()).sum()
    }
}

/// The size at which a scan ends. The record that reaches either limit is the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanLimit {
    /// The number of records.
    pub records: usize,
    /// The total length of the records, without their keys.
    pub bytes: usize,
}

impl ScanLimit {
    /// Returns the first of `records` that fit into this limit.
    pub(super) fn collect<'a>(self, records: impl Iterator<Item = (&'a Bytes, &'a Bytes)>) -> ScanPage {
        let mut budget = PageBudget::new(self);
        let mut page = ScanPage::default();
        for (key, record) in records {
            if !budget.admit(Some(record.len())) {
                page.next = Some(key.clone());
                break;
            }
            page.records.push((key.clone(), record.clone()));
        }
        page
    }
}

/// The work that is left for one page.
pub(super) struct PageBudget {
    left: ScanLimit,
    skipped: usize,
}

impl PageBudget {
    pub(super) const fn new(limit: ScanLimit) -> Self {
        Self { left: limit, skipped: 0 }
    }

    /// Counts a record of `record_bytes`, or a deletion marker for `None`. Returns false if the page must end before
    /// this entry.
    pub(super) const fn admit(&mut self, record_bytes: Option<usize>) -> bool {
        let Some(bytes) = record_bytes else {
            self.skipped += 1;
            return self.skipped <= SKIPPED_MAX;
        };
        let has_space = self.left.records > 0 && self.left.bytes > 0;
        self.left.records = self.left.records.saturating_sub(1);
        self.left.bytes = self.left.bytes.saturating_sub(bytes);
        has_space
    }
}

/// Calls `read_page` with the first key of each page, until there are `count` records or the range has ended.
pub(super) fn join_pages<E>(
    from: &[u8],
    count: usize,
    read_page: impl Fn(&[u8], ScanLimit) -> Result<ScanPage, E>,
) -> Result<RecordPage, E> {
    let limit = |records| ScanLimit { records, bytes: usize::MAX };
    let ScanPage { mut records, mut next } = read_page(from, limit(count))?;
    while let Some(from) = next.filter(|_| records.len() < count) {
        let page = read_page(&from, limit(count - records.len()))?;
        records.extend(page.records);
        next = page.next;
    }
    Ok(records)
}
