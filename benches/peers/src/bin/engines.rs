//! Compares chinwag's storage engine with two alternatives: a Bitcask-style log with its whole index in
//! memory, and fjall.
//!
//! Each engine is written from the calling thread in batches of sixteen records, and then read by a new
//! process. The Bitcask variant has no compaction and no checksums.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chinwag_storage::{
    AdmissionError, ColumnFamily, DiskEngine, DiskOptions, Engine as _, WalAppender, WriteBatch,
};

const BATCH_SIZE: u64 = 16;
const WRITES_MIN: u64 = 1_000_000;
const READS: u64 = 100_000;
/// The stored sizes of a 15-byte key with a 100-byte value.
const KEY_BYTES: usize = 35;
const RECORD_BYTES: usize = 150;

/// A key followed by its record.
type Entry = [u8; KEY_BYTES + RECORD_BYTES];

enum EngineUnderTest {
    Chinwag(WalAppender, DiskEngine),
    Bitcask { log: File, end: u64, index: HashMap<Box<[u8]>, u64> },
    Fjall(fjall::Database, fjall::Keyspace),
}

fn main() -> Result<()> {
    if let [step, name, keys, path] = &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        let start = Instant::now();
        let engine = EngineUnderTest::open(name, path.as_ref())?;
        return if step == "write" {
            write(engine, keys.parse()?)
        } else {
            read(&engine, keys.parse()?, start.elapsed())
        };
    }
    println!("    keys           write CPU us      max ms  open ms  read CPU us  MiB");
    for keys in ["4000", "1000000", "10000000"] {
        for name in ["chinwag", "Bitcask", "fjall"] {
            let directory = tempfile::tempdir()?;
            print!("{keys:>8}  {name:<7}");
            std::io::stdout().flush()?;
            for step in ["write", "read"] {
                let status = Command::new(std::env::current_exe()?)
                    .args([step, name, keys])
                    .arg(directory.path())
                    .status()?;
                ensure!(status.success(), "{name} could not {step}");
            }
        }
    }
    Ok(())
}

/// Writes the keys, and prints the CPU time per write (all threads) and the latency of the slowest batch.
fn write(mut engine: EngineUnderTest, keys: u64) -> Result<()> {
    let writes = keys.max(WRITES_MIN);
    let mut longest = Duration::ZERO;
    for batch in 0..writes / BATCH_SIZE {
        let entries: Vec<_> =
            (0..BATCH_SIZE).map(|offset| entry((batch * BATCH_SIZE + offset) % keys)).collect();
        let start = Instant::now();
        engine.write(&entries)?;
        longest = longest.max(start.elapsed());
    }
    drop(engine);
    print!("  {:>12.1}  {:>10}", cpu_micros()? / writes as f64, longest.as_millis());
    Ok(())
}

fn read(engine: &EngineUnderTest, keys: u64, open_time: Duration) -> Result<()> {
    let before = cpu_micros()?;
    for number in 0..READS {
        let entry = entry(mix(number) % keys);
        ensure!(
            engine.read(&entry[..KEY_BYTES])?.is_some_and(|record| record == entry[KEY_BYTES..]),
            "a record is missing or has the wrong value"
        );
    }
    let status = fs::read_to_string("/proc/self/status")?;
    let kib: u64 =
        status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1).context("no VmRSS")?.parse()?;
    println!(
        "  {:>7}  {:>11.1} {:>4}",
        open_time.as_millis(),
        (cpu_micros()? - before) / READS as f64,
        kib >> 10
    );
    Ok(())
}

impl EngineUnderTest {
    fn open(name: &str, path: &Path) -> Result<Self> {
        Ok(match name {
            "chinwag" => {
                let engine = DiskEngine::open(path, DiskOptions::default())?;
                Self::Chinwag(engine.appender(), engine)
            }
            "fjall" => {
                let database = fjall::Database::builder(path).open()?;
                Self::Fjall(database.clone(), database.keyspace("keys", Default::default)?)
            }
            _ => {
                let log = File::options().read(true).append(true).create(true).open(path.join("log"))?;
                let mut reader = BufReader::new(&log);
                let mut entry = entry(0);
                let mut index = HashMap::new();
                let mut end = 0;
                while reader.read_exact(&mut entry).is_ok() {
                    index_entry(&mut index, &mut end, &entry);
                }
                Self::Bitcask { log, end, index }
            }
        })
    }

    fn write(&mut self, entries: &[Entry]) -> Result<()> {
        let pairs = entries.iter().map(|it| it.split_at(KEY_BYTES));
        match self {
            Self::Chinwag(appender, engine) => {
                while engine.admit() == Err(AdmissionError::Busy) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                let mut batch = WriteBatch::default();
                pairs.for_each(|(key, record)| batch.put(ColumnFamily::Keys, key, record.to_vec()));
                drop(engine.commit(batch));
                appender.append();
            }
            Self::Bitcask { log, end, index } => {
                log.write_all(entries.as_flattened())?;
                entries.iter().for_each(|entry| index_entry(index, end, entry));
            }
            Self::Fjall(database, keyspace) => {
                let mut batch = database.batch();
                pairs.for_each(|(key, record)| batch.insert(keyspace, key, record));
                batch.commit()?;
            }
        }
        Ok(())
    }

    fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(match self {
            Self::Chinwag(_, engine) => engine.get(ColumnFamily::Keys, key)?.map(|it| it.to_vec()),
            Self::Fjall(_, keyspace) => keyspace.get(key)?.map(|it| it.to_vec()),
            Self::Bitcask { log, index, .. } => {
                let mut record = vec![0; RECORD_BYTES];
                index.get(key).map(|&at| log.read_exact_at(&mut record, at)).transpose()?.map(|()| record)
            }
        })
    }
}

fn index_entry(index: &mut HashMap<Box<[u8]>, u64>, end: &mut u64, entry: &Entry) {
    index.insert(entry[..KEY_BYTES].into(), *end + KEY_BYTES as u64);
    *end += entry.len() as u64;
}

/// Returns pseudo-random bytes determined by `number`.
fn entry(number: u64) -> Entry {
    let mut entry = [0; _];
    for (word, bytes) in (number << 8..).zip(entry.as_chunks_mut().0) {
        *bytes = mix(word).to_le_bytes();
    }
    entry
}

fn mix(number: u64) -> u64 {
    (0..2).fold(number, |state, _| state.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29))
}

/// Returns this process's CPU time in microseconds (proc(5): fields 14 and 15, in ticks of 10 ms).
fn cpu_micros() -> Result<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    stat.split_whitespace().skip(13).take(2).map(|ticks| Ok(ticks.parse::<f64>()? * 1e4)).sum()
}
