//! Fetch: isolation, byte limits (KIP-74), waits, sessions (KIP-227), topic ids and leader epochs.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kafka_protocol::ResponseError::{
    FetchSessionIdNotFound, InvalidFetchSessionEpoch, OffsetOutOfRange,
};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::records::Compression;
use tokio::time::{Instant, sleep};

use super::model::{Address, Fate, Log, Stored};
use super::{Answer, Client, by_topic, check_code};
use crate::limits::Limit;
use crate::worlds::cluster::kafka::connection::text;
use crate::worlds::cluster::protocols::records::FetchedBatch;
use crate::worlds::cluster::protocols::{check_equal, pick_from};

/// The first versions with each of these features.
const LOG_START_VERSION: i16 = 5;
const SESSIONS_VERSION: i16 = 7;
const EPOCHS_VERSION: i16 = 9;
const ZSTD_VERSION: i16 = 10;
const RACKS_VERSION: i16 = 11;
const TOPIC_IDS_VERSION: i16 = 13;
/// The session epoch of a request that uses no session.
const NO_SESSION: i32 = -1;
/// A limit that all records of a run stay below, and a minimum that they never reach.
const AMPLE_BYTES: i32 = 8 << 20;
const UNREACHED_BYTES: i32 = 4 << 20;
/// The time within which a broker answers if it has no reason to wait.
const PROMPT: Duration = Duration::from_millis(200);
/// The wait of a fetch that a write has to end, and the time until that write.
const LONG_WAIT_MS: i32 = 1_500;
const WRITE_DELAY: Duration = Duration::from_millis(50);

/// A partition's entry in a request.
#[derive(Clone, Copy, Debug)]
struct Position {
    offset: i64,
    bytes_max: i32,
    epoch: i32,
}

/// The start, the last stable offset and the end of a partition.
type Bounds = [i64; 3];

/// The session of a connection.
pub(super) struct FetchSession {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    version: i16,
    positions: BTreeMap<Address, Position>,
    /// The bounds in the latest response, of each partition that had no error.
    reported: BTreeMap<Address, Bounds>,
}

/// A request, with all partitions that it reads.
struct Query {
    broker: i32,
    version: i16,
    request: FetchRequest,
    positions: BTreeMap<Address, Position>,
    reported: BTreeMap<Address, Bounds>,
}

/// A partition's entry in a response.
#[derive(Debug)]
struct Read {
    address: Address,
    position: Position,
    /// The offset at which the client continues.
    next: i64,
    /// The sum of the records' weights, and the number of produced batches that they are from.
    weight: usize,
    batches: usize,
}

impl Client {
    pub(super) async fn fetch(&mut self) -> Result<()> {
        let broker = self.draw_leader();
        let node = self.address_of(broker);
        let known = self.link(node).await?.session.take();
        let mut query = match known {
            Some(session) if self.rng.percent(4) => return self.misuse(broker, session).await,
            Some(session) if self.rng.percent(80) => self.draw_incremental(broker, session),
            known => self.draw_full(broker, known),
        };
        self.draw_options(&mut query);
        let began = Instant::now();
        let response = self.call(broker, &query.request, query.version).await?;
        let waited = began.elapsed();
        let reads = self.check_fetched(&mut query, &response)?;
        self.check_wait(&query, &reads, waited)?;
        let Query { version, request, positions, reported, .. } = query;
        let id = response.session_id;
        if request.session_epoch == NO_SESSION || positions.is_empty() {
            return check_equal("the session id", id, 0);
        }
        let is_right = if request.session_epoch == 0 { id != 0 } else { id == request.session_id };
        ensure!(is_right, "the session {} continues as {id}", request.session_id);
        let epoch = request.session_epoch + 1;
        self.link(node).await?.session =
            Some(FetchSession { id, epoch, version, positions, reported });
        Ok(())
    }

    /// Waits at the end of a partition, while another connection writes to it or ends the
    /// transaction that holds it back.
    pub(super) async fn fetch_while_writing(&mut self) -> Result<()> {
        let place = pick_from(&mut self.rng, self.model.logs().map(|(place, _)| place));
        let address = Address::named(place.expect("there is a topic"));
        let is_committed = self.rng.percent(50);
        let log = self.model.log(address)?;
        let offset = log.readable_end(is_committed);
        let blocker = log.records.get(offset as usize).map(|stored| stored.fate);
        let mut query = self.query_from(address, offset, is_committed)?;
        query.request.min_bytes = 1;
        query.request.max_wait_ms = LONG_WAIT_MS;
        let node = self.address_of(query.broker);
        self.links.remove(&node);
        self.send(node, &query.request, query.version).await?;
        let waiting = self.links.remove(&node).expect("the request has a connection");
        sleep(WRITE_DELAY).await;
        let mut producers = self.model.transactional.iter();
        match producers.find(|(_, one)| blocker == Some(Fate::Open(one.id))).map(|(id, _)| *id) {
            Some(id) => self.end_transaction(id).await?,
            None => self.produce_to(query.broker, address).await?,
        }
        let written = Instant::now();
        self.links.insert(node, waiting);
        let response = self.receive::<FetchRequest>(node, query.version).await?;
        let reads = self.check_fetched(&mut query, &response)?;
        if reads.iter().any(|read| read.batches > 0) {
            let late = written.elapsed();
            ensure!(late <= PROMPT, "the response comes {late:?} after its records");
            self.stage.count("Kafka fetches woken");
        }
        Ok(())
    }

    /// Reads every partition to its end, with both isolation levels.
    pub(super) async fn read_everything(&mut self) -> Result<()> {
        let places = Vec::from_iter(self.model.logs().map(|(place, _)| Address::named(place)));
        for (address, is_committed) in places.iter().flat_map(|it| [(*it, false), (*it, true)]) {
            let mut offset = self.model.log(address)?.start;
            loop {
                let mut query = self.query_from(address, offset, is_committed)?;
                let response = self.call(query.broker, &query.request, query.version).await?;
                offset = self.check_fetched(&mut query, &response)?[0].next;
                if offset == self.model.log(address)?.readable_end(is_committed) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns a request for one partition, without limits and without a session.
    fn query_from(&mut self, named: Address, offset: i64, is_committed: bool) -> Result<Query> {
        let version = self.version::<FetchRequest>();
        let id =
            if version >= TOPIC_IDS_VERSION { self.id_of(named.topic, false) } else { named.id };
        let position = Position { offset, bytes_max: AMPLE_BYTES, epoch: -1 };
        let positions = [(Address { id, ..named }, position)];
        let request = FetchRequest::default().with_isolation_level(is_committed.into());
        Ok(Query {
            broker: self.model.log(named)?.leader,
            version,
            request: request.with_topics(fetch_topics(&positions)),
            positions: positions.into(),
            reported: BTreeMap::new(),
        })
    }

    /// Draws a request that names all its partitions. It closes the `known` session.
    fn draw_full(&mut self, broker: i32, known: Option<FetchSession>) -> Query {
        let first_version = if known.is_some() { SESSIONS_VERSION } else { 0 };
        let version = self.version_in::<FetchRequest>(first_version..=i16::MAX);
        let named = self.draw_positions(broker, version);
        let opens = version >= SESSIONS_VERSION && self.rng.percent(40);
        let request = FetchRequest::default()
            .with_session_id(known.map_or(0, |session| session.id))
            .with_session_epoch(if opens { 0 } else { NO_SESSION })
            .with_topics(fetch_topics(&named));
        let positions = named.into_iter().collect();
        Query { broker, version, request, positions, reported: BTreeMap::new() }
    }

    /// Draws a request that adds, changes and removes some partitions of a session.
    fn draw_incremental(&mut self, broker: i32, session: FetchSession) -> Query {
        let FetchSession { id, epoch, version, mut positions, mut reported } = session;
        let named =
            if self.rng.percent(50) { self.draw_positions(broker, version) } else { Vec::new() };
        let mut forgotten = Vec::from_iter(positions.keys().copied());
        forgotten.retain(|address| {
            let percent = if reported.contains_key(address) { 8 } else { 60 };
            self.rng.percent(percent) && named.iter().all(|(other, _)| other != address)
        });
        positions.retain(|address, _| !forgotten.contains(address));
        reported.retain(|address, _| !forgotten.contains(address));
        positions.extend(named.iter().copied());
        let forgotten = by_topic(forgotten.iter().map(|it| (*it, it.index)), |address, indexes| {
            let topic = ForgottenTopic::default().with_topic(address.name());
            topic.with_topic_id(address.id).with_partitions(indexes)
        });
        let request = FetchRequest::default()
            .with_session_id(id)
            .with_session_epoch(epoch)
            .with_topics(fetch_topics(&named))
            .with_forgotten_topics_data(forgotten);
        Query { broker, version, request, positions, reported }
    }

    fn draw_positions(&mut self, broker: i32, version: i16) -> Vec<(Address, Position)> {
        let addresses = self.draw_addresses(Some(broker), version >= TOPIC_IDS_VERSION, true);
        let is_caught_up = self.rng.percent(25);
        let is_limited = self.rng.percent(40);
        let draw = |address| {
            let [start, stable, end] = self.model.log(address).map_or([0; 3], bounds_of);
            let within = self.rng.range(start as u64, end as u64) as i64;
            let offset = match self.rng.percent(4) {
                true => self.rng.pick(&[-1, start - 1, end + 1, i64::MAX]),
                false if is_caught_up => end,
                false => self.rng.pick(&[start, within, within, stable, end]),
            };
            let bytes_max = if is_limited { self.draw_limit() } else { AMPLE_BYTES };
            let epoch = if version >= EPOCHS_VERSION { self.draw_epoch(address) } else { -1 };
            (address, Position { offset, bytes_max, epoch })
        };
        addresses.into_iter().map(draw).collect()
    }

    fn draw_limit(&mut self) -> i32 {
        self.rng.pick(&[0, 1, 150, 500, 2_000, AMPLE_BYTES])
    }

    fn draw_options(&mut self, query: &mut Query) {
        let request = &mut query.request;
        request.isolation_level = self.rng.percent(50).into();
        request.max_bytes = if self.rng.percent(35) { self.draw_limit() } else { i32::MAX };
        request.min_bytes = self.rng.pick(&[0, 1, 1, 200, UNREACHED_BYTES]);
        request.max_wait_ms = self.rng.pick(&[0, 0, 20, 400]);
        let is_led = |address: &Address| {
            self.model.log(*address).ok().is_none_or(|log| log.leader == query.broker)
        };
        // A follower in the client's rack would serve it, but may lag behind the model.
        let own_rack = self.brokers[&query.broker].1.as_str();
        let own_rack = if query.positions.keys().all(is_led) { own_rack } else { "" };
        if query.version >= RACKS_VERSION {
            request.rack_id = text(self.rng.pick(&["", "", "elsewhere", own_rack]));
        }
    }

    /// Continues a session with the wrong id or the wrong epoch.
    async fn misuse(&mut self, broker: i32, session: FetchSession) -> Result<()> {
        let FetchSession { id, epoch, version, .. } = session;
        let (id, epoch, error) = match self.rng.percent(50) {
            true => (id ^ 0x100, epoch, FetchSessionIdNotFound),
            false => (id, epoch + 1, InvalidFetchSessionEpoch),
        };
        let request = FetchRequest::default().with_session_id(id).with_session_epoch(epoch);
        let response = self.call(broker, &request, version).await?;
        check_code("the session", response.error_code, &[error])?;
        check_equal("the number of topics", response.responses.len(), 0)
    }

    /// Checks a response, and updates the bounds that the query's session has reported. Returns the
    /// partitions without an error, first those of the response and in its order.
    fn check_fetched(&self, query: &mut Query, response: &FetchResponse) -> Result<Vec<Read>> {
        check_code("the request", response.error_code, &[])?;
        let mut unanswered = query.positions.clone();
        let mut answers = Vec::new();
        for topic in &response.responses {
            for data in &topic.partitions {
                let answer = Answer(&topic.topic, topic.topic_id, data.partition_index, data);
                let Some(entry) = unanswered.extract_if(.., |it, _| answer.is_for(*it)).next()
                else {
                    bail!("partition {} of {:?} was not asked for", answer.2, topic.topic);
                };
                answers.push((entry, Some(data)));
            }
        }
        self.stage.count_if(!unanswered.is_empty(), "Kafka sessions without news");
        answers.extend(unanswered.into_iter().map(|entry| (entry, None)));
        let mut reads = Vec::new();
        for ((address, position), data) in answers {
            let read = self.check_partition(query, address, position, data);
            let level = query.request.isolation_level;
            reads.extend(read.with_context(|| {
                format!("{address:?} from {position:?} with isolation level {level}")
            })?);
        }
        self.check_amounts(query, &reads)?;
        Ok(reads)
    }

    /// Checks the `data` of a partition, or its absence from the response.
    fn check_partition(
        &self,
        query: &mut Query,
        address: Address,
        position: Position,
        data: Option<&PartitionData>,
    ) -> Result<Option<Read>> {
        let mut errors = self.model.refusals(address, query.broker, position.epoch);
        let log = self.model.log(address);
        if !log.is_ok_and(|log| (log.start..=log.end()).contains(&position.offset))
            && (log.is_ok() || position.offset < 0)
        {
            errors.push(OffsetOutOfRange);
        }
        let known = query.reported.remove(&address);
        if !check_code("it", data.map_or(0, |data| data.error_code), &errors)? {
            return Ok(None);
        }
        let log = log?;
        let bounds = bounds_of(log);
        query.reported.insert(address, bounds);
        let mut read = Read { address, position, next: position.offset, weight: 0, batches: 0 };
        let Some(data) = data else {
            ensure!(known == Some(bounds), "it is left out, but {known:?} has become {bounds:?}");
            return Ok(Some(read));
        };
        let start =
            if query.version >= LOG_START_VERSION { data.log_start_offset } else { log.start };
        let found = [start, data.last_stable_offset, data.high_watermark];
        check_equal("the start, stable offset and end", found, bounds)?;
        check_equal("the preferred replica", data.preferred_read_replica.0, -1)?;
        let batches = FetchedBatch::decode_all(data.records.clone().unwrap_or_default())?;
        ensure!(!batches.is_empty() || known != Some(bounds), "it has no news for the session");
        self.check_records(query, log, &batches, &mut read)?;
        Ok(Some(read))
    }

    /// Checks that the batches have exactly the visible records of the offsets that they cover.
    fn check_records(
        &self,
        query: &Query,
        log: &Log,
        batches: &[FetchedBatch],
        read: &mut Read,
    ) -> Result<()> {
        let is_committed = query.request.isolation_level == 1;
        let from = read.position.offset;
        let mut expected = log.visible(is_committed).skip_while(|(at, _)| *at < from).peekable();
        let mut origin = None;
        for batch in batches {
            ensure!(batch.last_offset >= read.next, "a batch ends at {}", batch.last_offset);
            read.next = batch.last_offset + 1;
            // A client skips the start of a batch that begins before its position.
            for (offset, record) in batch.records.iter().filter(|(offset, _)| *offset >= from) {
                let Some((_, stored)) = expected.next_if(|(at, _)| at == offset) else {
                    let next = expected.peek().map(|(at, _)| at);
                    bail!("it has offset {offset}, but the next visible record is at {next:?}");
                };
                check_equal("the record", record, &stored.record)
                    .and_then(|()| self.check_form(query, read.address, batch, stored))
                    .with_context(|| format!("offset {offset}"))?;
                read.weight += record.weight();
                read.batches += usize::from(origin.replace(stored.batch) != Some(stored.batch));
            }
        }
        if let Some((offset, _)) = expected.next_if(|(at, _)| *at < read.next) {
            bail!("it passes the record at offset {offset}");
        }
        let end = log.readable_end(is_committed).max(from);
        ensure!(read.next <= end, "it continues at {}, beyond {end}", read.next);
        let covered = &log.records[from as usize..read.next as usize];
        let skips = is_committed && covered.iter().any(|stored| stored.fate == Fate::Aborted);
        self.stage.count_if(skips, "Kafka aborted records skipped");
        self.stage.count_if(read.batches > 0, "Kafka fetches with records");
        Ok(())
    }

    /// Checks the type of a record's timestamp, and the compression of its batch.
    fn check_form(
        &self,
        query: &Query,
        address: Address,
        batch: &FetchedBatch,
        stored: &Stored,
    ) -> Result<()> {
        let configs = &self.model.topics[address.topic].configs;
        // A batch that the broker has to encode again gets the topic's present type.
        if configs.uses_append_time() == stored.is_append_time {
            check_equal("the use of append times", batch.is_append_time, stored.is_append_time)?;
        }
        if query.version < ZSTD_VERSION {
            ensure!(batch.compression != Compression::Zstd, "this version has no zstd");
        } else if configs.compression() == Some(stored.compression)
            && stored.record.is_compressible()
        {
            check_equal("the compression", batch.compression, stored.compression)?;
        }
        Ok(())
    }

    /// Checks that a response keeps to its limits, except with its first batch, and that it has
    /// records if there are any.
    fn check_amounts(&self, query: &Query, reads: &[Read]) -> Result<()> {
        let with_records = reads.iter().filter(|read| read.batches > 0);
        for (earlier, read) in with_records.enumerate() {
            let fits = read.weight <= read.position.bytes_max as usize;
            ensure!(fits || earlier == 0 && read.batches == 1, "{read:?} exceeds its limit");
        }
        let weight: usize = reads.iter().map(|read| read.weight).sum();
        let batches: usize = reads.iter().map(|read| read.batches).sum();
        let limit = query.request.max_bytes;
        ensure!(weight <= limit as usize || batches == 1, "{reads:?} exceed {limit} bytes");

        let behind = Vec::from_iter(reads.iter().filter(|read| self.is_behind(query, read)));
        let stuck = behind.iter().filter(|read| read.next == read.position.offset).count();
        let is_excused = !is_ample(query) && stuck < behind.len();
        ensure!(stuck == 0 || is_excused, "there are records to read, but it has {behind:?}");
        self.stage.count_if(stuck > 0, "Kafka fetches cut by a limit");
        Ok(())
    }

    fn check_wait(&self, query: &Query, reads: &[Read], waited: Duration) -> Result<()> {
        let FetchRequest { min_bytes, max_wait_ms, .. } = query.request;
        let wait = Duration::from_millis(max_wait_ms as u64);
        let has_errors = reads.len() < query.positions.len();
        let weight: usize = reads.iter().map(|read| read.weight.max(read.batches)).sum();
        let is_done = has_errors || weight >= min_bytes as usize;
        let limit = if is_done { PROMPT } else { wait + PROMPT };
        ensure!(waited <= limit, "it takes {waited:?} for {min_bytes} bytes within {wait:?}");
        let cannot_fill = min_bytes == UNREACHED_BYTES && is_ample(query)
            || !reads.iter().any(|read| self.is_behind(query, read));
        if !is_done && cannot_fill && !reads.is_empty() {
            ensure!(waited >= wait, "it waits {waited:?} of {wait:?} for {min_bytes} bytes");
            self.stage.count_if(wait > PROMPT, "Kafka fetches that waited");
        }
        Ok(())
    }

    /// Whether the partition had something to read at the position of the request.
    fn is_behind(&self, query: &Query, read: &Read) -> bool {
        let is_committed = query.request.isolation_level == 1;
        let log = self.model.log(read.address);
        log.is_ok_and(|log| read.position.offset < log.readable_end(is_committed))
    }
}

/// Whether no limit of the request or of the broker can keep a record out of the response.
fn is_ample(query: &Query) -> bool {
    let ample = AMPLE_BYTES as usize;
    Limit::KafkaFetchBytes.get(ample) == ample
        && query.request.max_bytes >= AMPLE_BYTES
        && query.positions.values().all(|position| position.bytes_max >= AMPLE_BYTES)
}

fn bounds_of(log: &Log) -> Bounds {
    [log.start, log.stable(), log.end()]
}

fn fetch_topics(positions: &[(Address, Position)]) -> Vec<FetchTopic> {
    let partitions = positions.iter().map(|(address, position)| {
        let partition = FetchPartition::default()
            .with_partition(address.index)
            .with_fetch_offset(position.offset)
            .with_partition_max_bytes(position.bytes_max)
            .with_current_leader_epoch(position.epoch);
        (*address, partition)
    });
    by_topic(partitions, |address, partitions| {
        let topic = FetchTopic::default().with_topic(address.name());
        topic.with_topic_id(address.id).with_partitions(partitions)
    })
}
