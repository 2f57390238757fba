//! Sequential reading of an input file, with a progress bar if reading takes a while. This module does not
//! parse the contents.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::time::{Duration, Instant};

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

/// Opens a file, or standard input for `-`.
pub(crate) fn open(path: &Path) -> Result<BufReader<Box<dyn Read>>, OpenInputError> {
    let opened = if path == Path::new("-") {
        Ok(Box::new(io::stdin()) as Box<dyn Read>)
    } else {
        open_with_progress(path)
    };
    opened.map(BufReader::new).map_err(|source| OpenInputError { path: path.display().to_string(), source })
}

fn open_with_progress(path: &Path) -> io::Result<Box<dyn Read>> {
    let file = File::open(path)?;
    let style = ProgressStyle::with_template("{bar:30} {binary_bytes} of {binary_total_bytes} read  {eta}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::hidden().with_style(style);
    bar.set_length(file.metadata()?.len());
    Ok(Box::new(ProgressReader { file, bar, opened_at: Instant::now() }))
}

struct ProgressReader {
    file: File,
    bar: ProgressBar,
    opened_at: Instant,
}

impl Read for ProgressReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(buffer)?;
        if self.bar.is_hidden() && self.opened_at.elapsed() >= BAR_AFTER {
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
