//! Detects a file's format from its first bytes. Common unsupported formats are recognized too, so that the
//! error can say which file to use instead.

use super::{ImportError, csv};

/// The error message for a file of unknown format.
pub(super) const UNKNOWN: &str = "no operation found: expected a chinwag history, a CSV file with a header, Jepsen's history.edn, \
     history.txt or jepsen.log, elle-cli's JSON, or the operations.json of etcd's robustness tests";

/// The number of bytes examined.
const HEAD_BYTES: usize = 4096;

/// A supported file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileFormat {
    /// Jepsen events as EDN maps.
    Edn,
    /// Jepsen events in columns, possibly embedded in a log.
    Columns,
    /// Jepsen events as JSON objects.
    Json,
    /// A report of etcd's robustness tests, in JSON.
    Etcd,
    /// Operations as the rows of a CSV file.
    Csv,
}

/// The magic bytes of unsupported formats, each with its error message and hint.
const UNSUPPORTED_FORMATS: [(&[u8], &str, &str); 6] = [
    (
        b"JEPSEN",
        "Jepsen's binary format (test.jepsen) is not supported",
        "check history.edn in the same directory",
    ),
    (b"\x1f\x8b", "the file is compressed with gzip", "run `gunzip -c FILE | chinwag experiment check -`"),
    (
        b"\x28\xb5\x2f\xfd",
        "the file is compressed with zstd",
        "run `zstd -dc FILE | chinwag experiment check -`",
    ),
    (b"PK\x03\x04", "the file is a zip archive", "extract the history first"),
    (b"<", "the file is an HTML or SVG document", "check the history from which the file was generated"),
    (
        b"id,sent_ms,",
        "the file is a CSV table of reads",
        "check the history from which the file was generated",
    ),
];

impl FileFormat {
    /// Returns the name of this format for the report.
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Edn => "Jepsen events in EDN",
            Self::Columns => "Jepsen events in columns",
            Self::Json => "Jepsen events in JSON",
            Self::Csv => "operations in CSV",
            Self::Etcd => "a report of etcd's robustness tests",
        }
    }

    /// Detects the format.
    ///
    /// # Errors
    /// Returns [`ImportError::Format`] for a format that is recognized but unsupported.
    pub(super) fn detect(bytes: &[u8]) -> Result<Self, ImportError> {
        let text = bytes.trim_ascii_start();
        if let Some((_, message, hint)) = UNSUPPORTED_FORMATS.iter().find(|(head, ..)| text.starts_with(head))
        {
            return Err(ImportError::format(*message).with_hint(hint));
        }
        let head = &text[..text.len().min(HEAD_BYTES)];
        let mut marks = head.iter().filter(|byte| !byte.is_ascii_whitespace() && **byte != b'[');
        Ok(match (marks.next(), marks.next()) {
            (Some(b'{'), Some(b'"')) => {
                let is_etcd = head.windows(9).any(|name| name.eq_ignore_ascii_case(b"\"clientid"));
                if is_etcd { Self::Etcd } else { Self::Json }
            }
            (Some(b'{' | b'(' | b';' | b'#'), _) => Self::Edn,
            _ if csv::has_header(head) => Self::Csv,
            _ => Self::Columns,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::FileFormat;

    #[test]
    fn format_is_detected_from_first_bytes() {
        let detected = |text: &str| FileFormat::detect(text.as_bytes()).unwrap();
        for edn in
            ["{:process 0}", "[{:process 0}]", "; notes", "#jepsen.history.Op{}", "  [ #jepsen.history.Op{}"]
        {
            assert_eq!(detected(edn), FileFormat::Edn, "{edn}");
        }
        for json in ["{\"index\":0}", "[{\"type\":\"ok\"}]", "[\n {\n \"type\":\"ok\"}]"] {
            assert_eq!(detected(json), FileFormat::Json, "{json}");
        }
        assert_eq!(detected("{\n  \"ClientId\": 3,"), FileFormat::Etcd);
        for columns in
            ["INFO  jepsen.util - 0", "0\t:invoke\t:read\tnil", "2021-02-26 11:42:48,806{GMT}\tINFO", ""]
        {
            assert_eq!(detected(columns), FileFormat::Columns, "{columns}");
        }
        let hint = |bytes: &[u8]| FileFormat::detect(bytes).unwrap_err().hint().unwrap();
        assert!(hint(b"JEPSEN\0\0").contains("history.edn"));
        assert!(hint(b"\x1f\x8b\x08").contains("gunzip"));
    }
}
