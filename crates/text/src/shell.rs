//! Quoting of the words of a suggested command.

use std::ffi::OsStr;

use crate::terminal::is_control;

/// Quotes a word for a POSIX shell, if it needs quotes. The result is safe to print and to paste: control characters
/// and bytes that are not UTF-8 are written as `$'\033'`.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let escape = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("$'\\{byte:03o}'")));
    let mut quoted = String::new();
    for chunk in word.as_ref().as_encoded_bytes().utf8_chunks() {
        for part in chunk.valid().split_inclusive(is_control) {
            let (printable, control) = part.split_at(part.trim_end_matches(is_control).len());
            if !printable.is_empty() {
                quoted += &quote_for_shlex(printable);
            }
            quoted += &escape(control.as_bytes());
        }
        quoted += &escape(chunk.invalid());
    }
    if quoted.is_empty() { "''".to_owned() } else { quoted }
}

/// Quotes a word so that `shlex::split` returns it. Control characters are kept, so a command that is printed needs
/// [`quote`].
#[must_use]
pub fn quote_for_shlex(word: &str) -> String {
    // shlex also quotes `=`, `,` and `%`, which are common in flags, and harmless within an argument.
    let is_plain = word.starts_with(|first| first != '=')
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-+=,./:%".contains(&byte));
    if is_plain {
        return word.to_owned();
    }
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only NUL is ever rejected").into_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;
    use std::process::Command;

    use super::*;

    #[test]
    fn shell_receives_each_word_unchanged() {
        for word in ["", "a b", "it's", "'$(echo marker)'", "`echo a`;*", "\"\\", "~", "!!", "{a,b}", "größe"]
        {
            let script = format!("printf '[%s]' {}", quote(word));
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{word}]"), "{script}");
        }
    }

    #[test]
    fn plain_words_are_not_quoted() {
        for word in ["links.drop=0.01", "one,quorum", "99%", "./a/b.toml"] {
            assert_eq!(quote(word), word);
        }
    }

    #[test]
    fn unprintable_bytes_are_escaped() {
        assert_eq!(quote(OsStr::from_bytes(b"a b\x1b\n\xffc")), r"'a b'$'\033'$'\012'$'\377'c");
    }
}
