//! Benchmarks each RocksDB WAL recovery mode against plain append + fdatasync.
//!
//! `target/fast/recovery-modes [FOLDER [ROUNDS]]`
//!
//! Every write method keeps its files for the whole run and is measured once per round, so that
//! disk and background noise affect all alike. The result for a method is the median, over the
//! rounds, of its rate divided by the rate of plain append in the same round.

use std::error::Error;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rocksdb::{
    BlockBasedOptions, DB, DBCompressionType, DBRecoveryMode, Options, WaitForCompactOptions,
    WriteBatch, WriteOptions,
};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const MESSAGE_BYTES: usize = 1 << 10;
const BATCHES: [usize; 4] = [1, 16, 128, 1024];
/// Measurement time per method and round.
const SAMPLE_DURATION: Duration = Duration::from_millis(700);
const ROUNDS: usize = 7;
/// Written before the first round, so that there are old WAL files to recycle.
const WARM_UP_BYTES: usize = 384 << 20;
/// Size of the file that is overwritten in place. Exceeds what one sample writes.
const PREALLOCATED_BYTES: u64 = 1 << 30;
/// WAL sizes for which startup is timed.
const REPLAY_BYTES: [usize; 3] = [1 << 20, 48 << 20, 224 << 20];

/// A method of making a batch of messages durable.
trait WriteMethod {
    fn write(&mut self, messages: &[u8]) -> BenchResult<()>;
    /// Waits for the method's background work to finish.
    fn wait_idle(&mut self) -> BenchResult<()>;
}

struct Append(File);

impl WriteMethod for Append {
    fn write(&mut self, messages: &[u8]) -> BenchResult<()> {
        self.0.write_all(messages)?;
        Ok(self.0.sync_data()?)
    }
    fn wait_idle(&mut self) -> BenchResult<()> {
        Ok(())
    }
}

/// A fully preallocated file: the upper bound of the disk's performance.
struct Overwrite {
    file: File,
    at: u64,
}

impl Overwrite {
    fn new(path: &Path) -> BenchResult<Self> {
        let file = File::create(path)?;
        let block = vec![7; 8 << 20];
        for at in (0..PREALLOCATED_BYTES).step_by(block.len()) {
            file.write_all_at(&block, at)?;
        }
        file.sync_all()?;
        Ok(Self { file, at: 0 })
    }
}

impl WriteMethod for Overwrite {
    fn write(&mut self, messages: &[u8]) -> BenchResult<()> {
        if self.at + messages.len() as u64 > PREALLOCATED_BYTES {
            self.at = 0;
        }
        self.file.write_all_at(messages, self.at)?;
        self.at += messages.len() as u64;
        Ok(self.file.sync_data()?)
    }
    fn wait_idle(&mut self) -> BenchResult<()> {
        Ok(())
    }
}

struct Rocks {
    db: DB,
    next: u64,
}

/// The options of a node's database that affect its WAL.
fn options(mode: DBRecoveryMode, recycled: usize, track: bool) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_size(64 << 10);
    blocks.set_format_version(5);
    let mut opts = Options::default();
    opts.create_if_missing(true);
    opts.set_block_based_table_factory(&blocks);
    opts.set_compression_type(DBCompressionType::Lz4);
    opts.set_write_buffer_size(64 << 20);
    opts.set_max_write_buffer_number(4);
    opts.set_max_background_jobs(2);
    opts.set_bytes_per_sync(1 << 20);
    opts.set_wal_bytes_per_sync(1 << 20);
    opts.set_max_total_wal_size(256 << 20);
    opts.set_wal_recovery_mode(mode);
    opts.set_recycle_log_file_num(recycled);
    opts.set_track_and_verify_wals_in_manifest(track);
    opts
}

fn put(db: &DB, next: &mut u64, messages: &[u8]) -> BenchResult<()> {
    let mut batch = WriteBatch::default();
    for message in messages.chunks(MESSAGE_BYTES) {
        batch.put(next.to_be_bytes(), message);
        *next += 1;
    }
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    Ok(db.write_opt(batch, &synced)?)
}

impl Rocks {
    fn new(path: &Path, opts: &Options, messages: &[u8]) -> BenchResult<Self> {
        let mut rocks = Self { db: DB::open(opts, path)?, next: 0 };
        for _ in 0..WARM_UP_BYTES / messages.len() {
            rocks.write(messages)?;
        }
        Ok(rocks)
    }
}

impl WriteMethod for Rocks {
    fn write(&mut self, messages: &[u8]) -> BenchResult<()> {
        put(&self.db, &mut self.next, messages)
    }
    fn wait_idle(&mut self) -> BenchResult<()> {
        Ok(self.db.wait_for_compact(&WaitForCompactOptions::default())?)
    }
}

/// Returns incompressible bytes.
fn noise(bytes: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let words = (0..bytes / 8).flat_map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.collect()
}

/// Measures one sample, in messages per second.
fn sample(method: &mut dyn WriteMethod, messages: &[u8], batch: usize) -> BenchResult<f64> {
    method.wait_idle()?;
    let begin = Instant::now();
    let mut count = 0;
    while begin.elapsed() < SAMPLE_DURATION {
        method.write(messages)?;
        count += batch;
    }
    Ok(count as f64 / begin.elapsed().as_secs_f64())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn write_methods(
    folder: &Path,
    messages: &[u8],
) -> BenchResult<Vec<(&'static str, Box<dyn WriteMethod>)>> {
    use DBRecoveryMode::{AbsoluteConsistency, PointInTime, TolerateCorruptedTailRecords};
    let append = OpenOptions::new().append(true).create(true).open(folder.join("append"))?;
    let mut methods: Vec<(&str, Box<dyn WriteMethod>)> = vec![
        ("plain append + fdatasync", Box::new(Append(append))),
        ("preallocated file", Box::new(Overwrite::new(&folder.join("overwrite"))?)),
    ];
    for (name, mode, recycled, track) in [
        ("point in time, recycled, tracked", PointInTime, 4, true),
        ("point in time, recycled, untracked", PointInTime, 4, false),
        ("point in time, tracked", PointInTime, 0, true),
        ("tolerate corrupted tail, tracked", TolerateCorruptedTailRecords, 4, true),
        ("absolute consistency, tracked", AbsoluteConsistency, 4, true),
    ] {
        let path = folder.join(name.replace([' ', ','], "-"));
        let opts = options(mode, recycled, track);
        methods.push((name, Box::new(Rocks::new(&path, &opts, messages)?)));
    }
    Ok(methods)
}

fn rates(folder: &Path, rounds: usize) -> BenchResult<()> {
    let messages = noise(BATCHES[3] * MESSAGE_BYTES);
    let mut methods = write_methods(folder, &messages)?;
    println!("\n{rounds} rounds, median ratio to plain append in the same round");
    println!("{:36} {:>8} {:>8} {:>8} {:>8}", "batch size", 1, 16, 128, 1024);
    let mut table = vec![Vec::new(); methods.len()];
    let mut base = Vec::new();
    for batch in BATCHES {
        let mut rates = vec![Vec::new(); methods.len()];
        for round in 0..rounds {
            for step in 0..methods.len() {
                // Each round starts with a different method.
                let at = (step + round) % methods.len();
                let (_, method) = &mut methods[at];
                rates[at].push(sample(&mut **method, &messages[..batch * MESSAGE_BYTES], batch)?);
            }
        }
        for (at, own) in rates.iter().enumerate() {
            let ratios = own.iter().zip(&rates[0]).map(|(own, plain)| own / plain);
            table[at].push(median(ratios.collect()));
        }
        base.push(median(rates[0].clone()));
    }
    for ((name, _), ratios) in methods.iter().zip(&table) {
        let ratios: Vec<_> = ratios.iter().map(|ratio| format!("{ratio:>8.2}")).collect();
        println!("{name:36} {}", ratios.join(" "));
    }
    let base: Vec<_> = base.iter().map(|rate| format!("{rate:>8.0}")).collect();
    println!("{:36} {}", "plain append, messages/s", base.join(" "));
    Ok(())
}

/// Times startup with a WAL to replay: the read-only check, then the real open.
fn startup_times(folder: &Path) -> BenchResult<()> {
    println!("\nstartup with a WAL to replay: read-only check, then open");
    let messages = noise(128 * MESSAGE_BYTES);
    for bytes in REPLAY_BYTES {
        let path = folder.join(format!("start-{bytes}"));
        let opts = options(DBRecoveryMode::PointInTime, 4, true);
        let mut written = opts.clone();
        written.set_write_buffer_size(512 << 20);
        let db = DB::open(&written, &path)?;
        let mut next = 0;
        for _ in 0..bytes / messages.len() {
            put(&db, &mut next, &messages)?;
        }
        // Drop without a flush, as a killed process would.
        drop(db);
        let begin = Instant::now();
        let found = DB::open_for_read_only(&opts, &path, false)?.latest_sequence_number();
        assert_eq!(found, next, "the whole WAL is replayed");
        let check_time = begin.elapsed();
        let begin = Instant::now();
        drop(DB::open(&opts, &path)?);
        let open_time = begin.elapsed();
        println!("{:4} MiB: {check_time:>8.0?} {open_time:>8.0?}", bytes >> 20);
    }
    Ok(())
}

fn main() -> BenchResult<()> {
    let mut args = std::env::args().skip(1);
    let parent = args.next().unwrap_or_else(|| ".".to_owned());
    let rounds = args.next().map_or(Ok(ROUNDS), |text| text.parse())?;
    let folder = tempfile::tempdir_in(parent)?;
    rates(folder.path(), rounds)?;
    startup_times(folder.path())
}
