//! Process lifecycle of a node: binds the listeners, opens the storage, serves, and shuts down on a
//! signal.

use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit};
use sprawl_core::broker::ShardOptions;
use sprawl_io::archive::Archive;
use sprawl_io::archive::folder::Folder;
use sprawl_io::archive::objects::{ObjectStore, S3Options};
use sprawl_io::archive::s3::{CaBundle, S3};
use sprawl_io::archive::s3_layout::S3Layout;
use sprawl_io::call::ExitReason;
use sprawl_io::data_dir::{DataDir, Name};
use sprawl_io::encryption::EncryptedDisk;
use sprawl_io::handle::NodeHandle;
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::peer::{ClusterKey, Sockets as _};
use sprawl_io::seeds::{Resolver, SeedName, SystemResolver};
use sprawl_io::start::{Cluster, Options, start_here};
use sprawl_io::storage::rocks::RocksOptions;
use sprawl_server::config::{self, CliAction, Config, ObjectStoreConfig};
use sprawl_server::serve::{Listeners, serve};
use sprawl_server_http::api::StartOption;
use sprawl_server_service::VERSION;
use sprawl_server_service::cluster::health::check_feature_level;
use sprawl_server_service::host::{Machine, default_cache_bytes};
use sprawl_server_service::settings::{Features, Limits, MonitorSettings, Settings};
use sprawl_server_service::telemetry::{self, Telemetry};

use crate::authentication;
use crate::controller_log::log_controller;
use crate::listeners::{self, BoundProtocols, ConnectionLimits, bind_hint, listen};
use crate::memory_limit;
use crate::signals::{StopSignals, reload_on_hangup};

/// Maximum time for which a starting node delays clients until it is ready. After that it responds
/// anyway, so that a node that is waiting for peers can report it.
const STARTUP_WAIT_MAX: Duration = Duration::from_secs(2);
/// The pause between attempts to resolve the advertised name.
const RESOLVE_RETRY: Duration = Duration::from_secs(1);
/// Maximum number of threads for blocking disk reads.
const READERS_MAX: usize = 32;
/// The idle time after which such a thread ends. They take work in turn, so with Tokio's 10 s a few
/// reads per second keep every thread of a burst alive, each with megabytes of freed memory.
const READER_IDLE_MAX: Duration = Duration::from_millis(100);
/// The longest wait for blocking tasks after the node has stopped. One may hang on a failed disk.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(2);
/// The file descriptor limit to request if the system rejects an unlimited one, as macOS does.
const DESCRIPTORS_FALLBACK: u64 = 10_240;
/// Exit code after a second stop signal.
const FORCED_EXIT_CODE: i32 = 130;

/// Parses the command line and runs a node until it stops.
pub(super) fn run() -> ExitCode {
    let ended = match config::from_process() {
        Ok(CliAction::Start(config, options)) => start_runtime(*config, options),
        Ok(CliAction::Check(config, text)) => {
            crate::check::run(*config).and_then(|()| print(&text))
        }
        Ok(CliAction::Print(text)) => print(&text),
        Err(error) => Err(error.into()),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&format!("{error:#}"));
            crate::exit_code::of(&error)
        }
    }
}

/// Writes `text` to standard output and flushes it.
fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush().context("cannot write to standard output")
}

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic if that is closed.
fn print_error(text: &str) {
    let _ = writeln!(io::stderr(), "sprawl: {text}");
}

fn start_runtime(mut config: Config, options: Vec<StartOption>) -> anyhow::Result<()> {
    crate::logging::init(&config)?;
    config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    // This also covers the files that RocksDB creates.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    raise_descriptor_limit();
    memory_limit::start(&mut config)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .max_blocking_threads(READERS_MAX)
        .thread_keep_alive(READER_IDLE_MAX)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    reload_on_hangup(&runtime, config.security.audit.file.clone())?;
    let telemetry = Telemetry::from_env()?;
    if !config.in_memory {
        let data = data_dir(&config);
        authentication::check_directory(&config.security.authentication, &data)?;
        let options = RocksOptions { disk_max_bytes: config.disk_max_bytes };
        let prepared = runtime.block_on(crate::self_repair::prepare(&data, options));
        prepared.with_context(|| format!("cannot start from data directory {}", data.display()))?;
    }
    let ended = runtime.block_on(run_node(config, options, telemetry));
    telemetry::flush();
    runtime.shutdown_timeout(EXIT_WAIT_MAX);
    ended
}

async fn run_node(
    mut config: Config,
    options: Vec<StartOption>,
    telemetry: Telemetry,
) -> anyhow::Result<()> {
    let mut security = crate::security::settings(&config)?;
    crate::tls::start(&config, &mut security)?;
    crate::identity_providers::start(&config.security.external, &mut security)?;
    let api = listen("http", config.http)?;
    let health = config.health.map(|at| listen("health", at)).transpose()?;
    let mut listeners =
        Listeners { health, proxies: config.proxies.clone(), ..Listeners::new(api) };
    let connections = ConnectionLimits::of_process(&config.protocols);
    let protocols = BoundProtocols::bind(config.protocols.clone())?;
    let sockets = crate::peer_security::secure(bind(&mut config).await?, &config, &mut security)?;
    crate::tls::warn_about_exposure(&config, &security);
    let mut signals = StopSignals::listen()?;
    let data = data_dir(&config);
    let memory = if config.in_memory { Some(TmpfsDir::create(&data)?) } else { None };
    let http = listeners.api.local_addr().context("cannot get the address of the HTTP listener")?;
    let address = tokio::select! {
        biased;
        address = advertised_address(&config, &SystemResolver) => address,
        () = signals.recv() => return Ok(()),
    };
    let cluster = cluster_options(&config, address, http)?;
    listeners.protocols =
        protocols.into_listeners(&config, address.ip(), connections, &mut security)?;
    let node = start_node(&config, &data, sockets, cluster).await?;
    if let Some(bytes) = config.dedup_max_bytes {
        node.set_dedup_budget(bytes as usize).await;
    }
    telemetry.start(&node.identity().name)?;
    crate::peer_security::check_members(&node, &config, &security).await?;
    // Clients that connect in the meantime wait in the listen backlog instead of being rejected.
    await_startup(&node).await;
    authentication::start(&config.security.authentication, &node, &data).await?;
    start_observers(&node, &config);
    crate::self_repair::start(&node, data.clone(), config.scrub_rate);
    announce(&config, &node, &listeners, &data)?;
    let host = Machine::new(&data, config.disk_max_bytes, config.cpu_allowance);
    let settings = Settings {
        address: advertised(&config),
        entropy: entropy()?,
        host: Some(Arc::new(host)),
        limits: limits(&config, connections.shared),
        in_memory: config.in_memory,
    };
    let features = Features {
        origins: config.cors_origins.clone(),
        insight: Some(config.insight.settings()),
        monitor: Some(MonitorSettings {
            directory: (!config.in_memory).then(|| data.clone()),
            ..config.insight.monitor()
        }),
        security,
    };
    let stop = wait_for_stop(signals, node.clone(), memory.as_ref().map(|memory| memory.0.clone()));
    let serving = serve(listeners, node.clone(), settings, features, options, stop);
    tokio::select! {
        biased;
        // The process exits at once, because a controlled shutdown would go on serving requests.
        refusal = authentication::refusal(&config.security.authentication, &node) => {
            return Err(refusal.into());
        }
        () = serving => {}
    }
    let ended = node.shutdown().await;
    drop(memory);
    exit_result(ended)
}

/// Starts the tasks that follow the cluster's changes and the latency of its links.
fn start_observers(node: &NodeHandle, config: &Config) {
    tokio::spawn(node.clone().log_changes());
    tokio::spawn(log_controller(node.clone()));
    if config.adaptive.near_source_lag.is_some() {
        tokio::spawn(node.clone().bypass_congested_links());
    }
}

/// Completes at a stop signal, or when the node ends. The next signal then ends the process.
async fn wait_for_stop(mut signals: StopSignals, node: NodeHandle, tmpfs_dir: Option<PathBuf>) {
    tokio::select! {
        biased;
        () = signals.recv() => tracing::info!("received a stop signal; finishing in-flight \
             requests"),
        _ = node.ended() => {}
    }
    tokio::spawn(async move {
        signals.recv().await;
        print_error("received a second stop signal; exiting immediately");
        tmpfs_dir.as_deref().into_iter().for_each(remove_tmpfs_dir);
        std::process::exit(FORCED_EXIT_CODE);
    });
}

fn exit_result(reason: ExitReason) -> anyhow::Result<()> {
    match reason {
        ExitReason::Shutdown => Ok(()),
        ExitReason::DiskFailed(why) => Err(anyhow!(
            "the disk failed: {why}; nothing was acknowledged after the failure; check the disk, \
             then restart the node"
        )),
        ExitReason::Halted(cause) => Err(cause.into()),
    }
}

/// Raises the soft limit on file descriptors as far as the system allows. Must run before the
/// database and the listeners are set up, because they derive their own limits from it.
fn raise_descriptor_limit() {
    let Rlimit { current, maximum } = rustix::process::getrlimit(Resource::Nofile);
    let raise = |current| rustix::process::setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if raise(maximum).is_err()
        && current.is_some_and(|current| current < DESCRIPTORS_FALLBACK)
        && let Err(error) = raise(Some(DESCRIPTORS_FALLBACK))
    {
        tracing::warn!(%error, limit = current, "failed to raise the file descriptor limit");
    }
}

/// Derives the server limits from the configuration and the operating system.
fn limits(config: &Config, connections_max: usize) -> Limits {
    let default = Limits::default();
    let bodies_bytes_max = memory_limit::request_budget(default.bodies_bytes_max, config);
    let connections_max = connections_max.min(memory_limit::connections_max());
    Limits { body_bytes_max: config.body_max_bytes, bodies_bytes_max, connections_max, ..default }
}

/// Binds the peer port, or a free port if 0 is configured.
async fn bind(config: &mut Config) -> anyhow::Result<TcpSockets> {
    let sockets = TcpSockets::bind(config.bind).await.map_err(|error| {
        let hint = bind_hint("bind", config.bind.port(), &error);
        anyhow!("cannot listen on {}: {error}; {hint}", config.bind)
    })?;
    config.bind = sockets.local();
    if config.advertise.1 == 0 {
        config.advertise.1 = config.bind.port();
    }
    Ok(sockets)
}

/// Builds the cluster options: the addresses of this node, and its seeds.
fn cluster_options(
    config: &Config,
    address: SocketAddr,
    http: SocketAddr,
) -> anyhow::Result<Cluster> {
    let mut seeds = crate::self_repair::former_peers(&data_dir(config));
    let mut seed_names = Vec::new();
    let founds = config.founds && seeds.is_empty();
    for (host, port) in config.seeds.iter().cloned() {
        match host.parse::<IpAddr>() {
            Ok(ip) => drop(seeds.insert(SocketAddr::new(ip, port))),
            Err(_) => seed_names.push(SeedName { host, port, resolver: Arc::new(SystemResolver) }),
        }
    }
    check_reachable(config, address)?;
    let reached_at = if http.ip().is_unspecified() { address.ip() } else { http.ip() };
    Ok(Cluster {
        seeds,
        seed_names,
        founds,
        zone: config.zone.clone(),
        gossips_by_zone: true,
        capacity: config.capacity,
        compresses: config.compresses,
        key: cluster_key(config)?,
        ..Cluster::alone(address, SocketAddr::new(reached_at, http.port()))
    })
}

/// Fails if a node with seeds advertises a wildcard address, and warns about one without.
pub(super) fn check_reachable(config: &Config, address: SocketAddr) -> anyhow::Result<()> {
    anyhow::ensure!(
        config.seeds.is_empty() || !address.ip().is_unspecified(),
        "other nodes cannot reach {address}; set --advertise-addr to a reachable address"
    );
    if address.ip().is_unspecified() && !config.in_memory {
        tracing::warn!(
            %address,
            "other nodes cannot reach this address; set --advertise-addr to a reachable one"
        );
    }
    Ok(())
}

/// Returns the key that authenticates peers. An in-memory node gets a random key, so that no other
/// node can join it and depend on its volatile data.
fn cluster_key(config: &Config) -> anyhow::Result<Option<ClusterKey>> {
    if config.in_memory {
        return Ok(ClusterKey::new(&entropy()?));
    }
    Ok(config.cluster_key.as_ref().and_then(|key| ClusterKey::new(key.0.as_bytes())))
}

/// Resolves the advertised host name, retrying until it succeeds. Prefers the address that the node
/// listens on, then one of the same IP version.
async fn advertised_address(config: &Config, resolver: &dyn Resolver) -> SocketAddr {
    let (host, port) = &config.advertise;
    let bind = config.bind;
    let rank = |one: &SocketAddr| (one.ip() != bind.ip(), one.is_ipv4() != bind.is_ipv4());
    let mut logged = None;
    loop {
        let why = match resolver.resolve(host, *port).await {
            Ok(found) => match found.into_iter().min_by_key(rank) {
                Some(address) => return address,
                None => "no addresses".to_owned(),
            },
            Err(error) => error.to_string(),
        };
        if logged.as_ref() != Some(&why) {
            tracing::warn!(host, why, "cannot resolve --advertise-addr; retrying");
            logged = Some(why);
        }
        tokio::time::sleep(RESOLVE_RETRY).await;
    }
}

fn advertised(config: &Config) -> String {
    let (host, port) = &config.advertise;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The tmpfs mount that holds the data of an in-memory node.
const TMPFS_ROOT: &str = "/dev/shm";

/// Data directory on tmpfs, removed on drop. It is named after the bind address, so it belongs to
/// this process alone.
struct TmpfsDir(PathBuf);

/// Removes the data directory of an in-memory node. If the process is killed first, the next
/// process with the same bind address removes the directory.
fn remove_tmpfs_dir(memory: &Path) {
    if let Err(error) = std::fs::remove_dir_all(memory) {
        print_error(&format!("cannot remove {}: {error}", memory.display()));
    }
}

impl TmpfsDir {
    fn create(path: &Path) -> anyhow::Result<Self> {
        ensure!(
            Path::new(TMPFS_ROOT).is_dir(),
            "in-memory storage needs {TMPFS_ROOT}, which this system lacks; use --storage-type disk"
        );
        // Remove any leftovers of a killed process.
        if let Err(error) = std::fs::remove_dir_all(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error).with_context(|| format!("cannot clear {}", path.display()));
        }
        let created = std::fs::DirBuilder::new().mode(0o700).create(path);
        created.with_context(|| format!("cannot create {}", path.display()))?;
        tracing::warn!("messages are stored in memory only and will be lost when the node stops");
        Ok(Self(path.to_owned()))
    }
}

impl Drop for TmpfsDir {
    fn drop(&mut self) {
        remove_tmpfs_dir(&self.0);
    }
}

pub(super) fn data_dir(config: &Config) -> PathBuf {
    if config.in_memory {
        return Path::new(TMPFS_ROOT).join(format!("sprawl-{}", config.bind));
    }
    let default = || Path::new("data").join(format!("node-{}", config.bind.port()));
    config.data_dir.clone().unwrap_or_else(default)
}

async fn start_node(
    config: &Config,
    data: &Path,
    sockets: TcpSockets,
    cluster: Cluster,
) -> anyhow::Result<NodeHandle> {
    let options = RocksOptions { disk_max_bytes: config.disk_max_bytes };
    let disk = DataDir::open(data, options)?;
    let name = match &config.name {
        Some(name) => Name::Given(name.clone()),
        None => Name::Default(advertised(config)),
    };
    let default = ShardOptions::default();
    let options = Options {
        name,
        cluster,
        shards: config.shards,
        budget: ShardOptions {
            cache_bytes: config
                .cache_max_bytes
                .map_or_else(default_cache_bytes, |bytes| bytes as usize),
            cache_age: config.memory_max_age,
            older_rate: config.copy_rate,
            creation: config.creation,
            adaptive: config.adaptive,
            in_flight_bytes: sprawl_io::memory::scaled(default.in_flight_bytes),
            waiting_bytes: memory_limit::request_budget(default.waiting_bytes, config),
            ..default
        },
        archive: match &config.archive {
            Some(archive_config) => Some(open_archive(archive_config, &config.s3_layout).await?),
            None => None,
        },
        entropy: entropy()?,
    };
    let failed = || format!("cannot start from data directory {}", data.display());
    let disk = EncryptedDisk::with_source(disk, config.security.encryption.source.clone()).await;
    start_here(disk.with_context(failed)?, sockets, options).await.with_context(failed)
}

/// Opens the object store client. The node starts even if the store is unreachable.
async fn open_archive(archive: &config::Archive, layout: &S3Layout) -> anyhow::Result<Archive> {
    let objects: Arc<dyn ObjectStore> = match &archive.place {
        ObjectStoreConfig::Folder(path) => Arc::new(open_folder(path)?),
        ObjectStoreConfig::S3(options) => {
            let bundle = load_ca_bundle(options)?;
            Arc::new(S3::open(options.clone(), layout.clone(), &bundle).await)
        }
    };
    Ok(Archive { objects, options: archive.options })
}

/// Opens an archive folder, which must exist. Writes nothing.
pub(super) fn open_folder(path: &Path) -> anyhow::Result<Folder> {
    Folder::open(path).with_context(|| format!("cannot open archive folder {}", path.display()))
}

/// Loads the certificates that the S3 client trusts.
pub(super) fn load_ca_bundle(options: &S3Options) -> anyhow::Result<CaBundle> {
    // Without TLS to the bucket or to a credential service, the bundle is not needed.
    let is_plain = options.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
    let uses_tls = !is_plain || options.keys.is_none();
    Ok(if uses_tls { CaBundle::from_env()? } else { CaBundle::default() })
}

fn entropy() -> anyhow::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|error| anyhow!("cannot get random bytes from the operating system: {error}"))?;
    Ok(bytes)
}

/// Waits until the node serves its partitions, and warns if older nodes prevent that (rule U3).
async fn await_startup(node: &NodeHandle) {
    node.settled(STARTUP_WAIT_MAX).await;
    if let Some(finding) = check_feature_level(&node.view()) {
        tracing::warn!("{}", finding.detail);
    }
}

/// Prints the startup line, which lists every address of the node.
fn announce(
    config: &Config,
    node: &NodeHandle,
    listeners: &Listeners,
    data: &Path,
) -> anyhow::Result<()> {
    let name = &node.identity().name;
    let at = advertised(config);
    let data = data.display();
    let http = listeners.api.local_addr()?;
    let health = match &listeners.health {
        Some(listener) => format!("health on http://{}, ", listener.local_addr()?),
        None => String::new(),
    };
    let others = listeners::describe(&listeners.protocols)?;
    let url = format!("{}://{http}", crate::tls::scheme(config));
    let printed = print(&format!(
        "sprawl {VERSION}: node {name} at {at}, HTTP on {url}, {health}{others}data in {data}\n"
    ));
    if let Err(error) = printed {
        tracing::warn!(%error, url, "started without printing the startup line");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use sprawl_io::seeds::Lookup;

    use super::*;

    /// Fails once, and then returns an IPv6 and an IPv4 address.
    #[derive(Debug, Default)]
    struct LateResolver(AtomicBool);

    impl Resolver for LateResolver {
        fn resolve<'a>(&'a self, _: &'a str, port: u16) -> Lookup<'a> {
            let found: Vec<SocketAddr> =
                vec![([0, 0, 0, 0, 0, 0, 0, 1_u16], port).into(), ([10, 0, 0, 1], port).into()];
            let is_published = self.0.swap(true, Ordering::Relaxed);
            Box::pin(async move {
                is_published.then_some(found).ok_or_else(|| io::Error::other("no such name"))
            })
        }
    }

    #[tokio::test]
    async fn advertised_name_is_awaited_and_matches_the_bound_family() {
        let flags = ["--bind-addr=0.0.0.0", "--advertise-addr=pod"].map(str::to_owned);
        let Ok(CliAction::Start(config, _)) = config::read(flags.into(), &|_| None) else {
            panic!("the flags are valid");
        };
        let address = advertised_address(&config, &LateResolver::default()).await;
        assert_eq!(address.to_string(), "10.0.0.1:7946");
    }
}
