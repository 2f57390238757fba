//! Sequential reading of an input file, with a progress bar if reading takes a while. This module does not
//! parse the contents.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use chinwag_text::input::{InputLimit, LimitedReader};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The progress bar appears after reading for this long.
const BAR_AFTER: Duration = Duration::from_secs(1);

/// An input file cannot be opened. Nothing was printed or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path}: {source}")]
pub(crate) struct OpenInputError {
    path: String,
    source: io::Error,
}

/// Opens a file, or standard input for `-`. Fails if the file is longer than `limit`.
pub(crate) fn open(
    path: &Path,
    limit: InputLimit,
) -> Result<BufReader<LimitedReader<ProgressReader>>, OpenInputError> {
    open_with_progress(path, limit)
        .map(BufReader::new)
        .map_err(|source| OpenInputError { path: path.display().to_string(), source })
}

fn open_with_progress(path: &Path, limit: InputLimit) -> io::Result<LimitedReader<ProgressReader>> {
    let file = if path == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned()?.into()
    } else {
        File::open(path)?
    };
    let length = file.metadata()?.len();
    let style = ProgressStyle::with_template("{bar:30} {binary_bytes} of {binary_total_bytes} read  {eta}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::hidden().with_style(style);
    bar.set_length(length);
    limit.sized(ProgressReader { file, bar, opened_at: Instant::now() }, length)
}

/// A file that shows how much of it has been read. A pipe has no length, and shows nothing.
pub(crate) struct ProgressReader {
    file: File,
    bar: ProgressBar,
    opened_at: Instant,
}

impl Read for ProgressReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(buffer)?;
        if self.bar.is_hidden() && self.bar.length() > Some(0) && self.opened_at.elapsed() >= BAR_AFTER {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
        }
        self.bar.inc(len as u64);
        Ok(len)
    }
}

impl Drop for ProgressReader {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
