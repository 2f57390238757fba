//! The parser for `replicas.txt`, which lists a preset's members as one `name ip port` per line. The caller
//! reads the file.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use thiserror::Error;

use crate::identity::{Name, NameError};

/// One line of the replicas file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaEntry {
    /// The member's name.
    pub name: Name,
    /// The address of the node's endpoint for replication and client traffic.
    pub address: SocketAddr,
}

/// An error in the replicas file. Line numbers start at 1.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReplicasError {
    /// The line does not have exactly three words.
    #[error("line {line}: expected `name ip port`, found {found:?}")]
    Syntax {
        /// The line number.
        line: usize,
        /// The content of the line.
        found: String,
    },
    /// The first word is not a valid name.
    #[error("line {line}: {reason}")]
    Name {
        /// The line number.
        line: usize,
        /// The reason why the name is invalid.
        reason: NameError,
    },
    /// The second word is not an IP address.
    #[error("line {line}: {found:?} is not an IPv4 or IPv6 address")]
    Ip {
        /// The line number.
        line: usize,
        /// The invalid word.
        found: String,
    },
    /// The second word is a wildcard address, which a node can listen on but peers cannot connect to.
    #[error("line {line}: {ip} is a wildcard address")]
    Unspecified {
        /// The line number.
        line: usize,
        /// The address.
        ip: IpAddr,
    },
    /// The third word is not a port from 1 to 65535.
    #[error("line {line}: {found:?} is not a port from 1 to 65535")]
    Port {
        /// The line number.
        line: usize,
        /// The invalid word.
        found: String,
    },
    /// Two lines have the same name or the same address.
    #[error("line {line}: {what} is already used on line {first}")]
    Duplicate {
        /// The number of the second line.
        line: usize,
        /// A description of the duplicate name or address.
        what: String,
        /// The number of the first line.
        first: usize,
    },
}

impl ReplicasError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        matches!(self, Self::Unspecified { .. })
            .then(|| "use the address at which other nodes can reach the node".to_owned())
    }
}

/// Parses the contents of a replicas file, and returns the entries in order. `#` starts a comment, and blank
/// lines are skipped.
///
/// # Errors
///
/// Returns a [`ReplicasError`] if a line is not `name ip port`, or repeats a name or an address.
pub fn parse_replicas(text: &str) -> Result<Vec<ReplicaEntry>, ReplicasError> {
    let mut replicas = Vec::new();
    let mut first_seen_at = BTreeMap::new();
    for (line, content) in (1..).zip(text.lines()) {
        let content = content.split('#').next().unwrap_or("").trim();
        if content.is_empty() {
            continue;
        }
        let replica = parse_line(line, content)?;
        for what in [format!("the name {}", replica.name), format!("the address {}", replica.address)] {
            if let Some(first) = first_seen_at.insert(what.clone(), line) {
                return Err(ReplicasError::Duplicate { line, what, first });
            }
        }
        replicas.push(replica);
    }
    Ok(replicas)
}

fn parse_line(line: usize, content: &str) -> Result<ReplicaEntry, ReplicasError> {
    let words: Vec<&str> = content.split_whitespace().collect();
    let &[name, ip, port] = words.as_slice() else {
        return Err(ReplicasError::Syntax { line, found: content.to_owned() });
    };
    let name = Name::new(name).map_err(|reason| ReplicasError::Name { line, reason })?;
    let Ok(ip) = ip.parse::<IpAddr>() else {
        return Err(ReplicasError::Ip { line, found: ip.to_owned() });
    };
    if ip.is_unspecified() {
        return Err(ReplicasError::Unspecified { line, ip });
    }
    match port.parse() {
        Ok(port) if port > 0 => Ok(ReplicaEntry { name, address: SocketAddr::new(ip, port) }),
        _ => Err(ReplicasError::Port { line, found: port.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_blank_lines_are_skipped() {
        let text = "# the four\n\nreplica0 127.0.0.1 7000\n  replica1\t::1  7001  # second\r\n";
        let replicas = parse_replicas(text).unwrap();
        let shown: Vec<_> =
            replicas.iter().map(|replica| format!("{} {}", replica.name, replica.address)).collect();
        assert_eq!(shown, ["replica0 127.0.0.1:7000", "replica1 [::1]:7001"]);
        assert_eq!(parse_replicas(""), Ok(vec![]));
    }

    #[test]
    fn errors_include_line_number() {
        let cases = [
            ("# x\na 1.2.3.4", "line 2: expected `name ip port`"),
            ("a 1.2.3.4 7000 extra", "line 1: expected"),
            ("a/b 1.2.3.4 7000", "line 1: invalid character '/'"),
            ("a localhost 7000", "line 1: \"localhost\" is not an IPv4"),
            ("a 0.0.0.0 7000", "line 1: 0.0.0.0 is a wildcard address"),
            ("a 1.2.3.4 0", "line 1: \"0\" is not a port"),
            ("a 1.2.3.4 70000", "line 1: \"70000\" is not a port"),
            ("a 1.2.3.4 1\n\na 1.2.3.4 2", "line 3: the name a is already used on line 1"),
            ("a 1.2.3.4 1\nb 1.2.3.4 1", "line 2: the address 1.2.3.4:1 is already used on line 1"),
        ];
        for (text, expected) in cases {
            let error = parse_replicas(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
