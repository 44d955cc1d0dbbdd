//! `--check-config`: loads the files that the options name, with the code that a start uses.
//!
//! It binds no port and writes no file, so it can run beside the node.

use anyhow::{Context as _, ensure};
use sprawl_io::encryption::KeySource;
use sprawl_server::config::{Config, ObjectStoreConfig};
use sprawl_server_service::telemetry::Telemetry;

/// Fails with the first problem, and logs the warnings of a start.
pub(super) fn run(mut config: Config) -> anyhow::Result<()> {
    crate::logging::init(&config)?;
    config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Telemetry::from_env()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Some(source @ KeySource::File(_)) = &config.security.encryption.source {
        runtime.block_on(source.load())?;
    }
    // From here the runtime is not driven, so the tasks that contact providers never run.
    let _context = runtime.enter();
    // Opening the file would create it, perhaps for another user than the node's.
    if let Some(file) = config.security.audit.file.take() {
        let has_folder = std::path::absolute(&file)?.parent().is_some_and(|it| it.is_dir());
        let name = file.display();
        ensure!(has_folder && !file.is_dir(), "--audit-file {name}: not a file in a directory");
    }
    let mut security = crate::security::settings(&config)?;
    crate::tls::start(&config, &mut security)?;
    crate::identity_providers::start(&config.security.external, &mut security)?;
    crate::peer_security::load(&config, &mut security)?;
    for own in &config.kafka_listeners {
        let context = || format!("listener {} of --kafka-listeners", own.name);
        crate::kafka::check_authentication(own, &security).with_context(context)?;
        crate::tls::of_listener(context(), own.tls.as_ref(), &config, &mut security)
            .with_context(context)?;
    }
    for own in &config.mqtt_listeners {
        let context = || format!("listener {} of --mqtt-listeners", own.bind);
        crate::tls::of_listener(context(), own.tls.as_ref(), &config, &mut security)
            .with_context(context)?;
    }
    if let Ok(ip) = config.advertise.0.parse() {
        crate::node::check_reachable(&config, std::net::SocketAddr::new(ip, config.advertise.1))?;
        for own in &config.kafka_listeners {
            let address = crate::kafka::advertised(&own.address, own.address.bind, &config, ip);
            crate::kafka::check_reachable(&address)
                .with_context(|| format!("listener {} of --kafka-listeners", own.name))?;
        }
    }
    crate::tls::warn_about_exposure(&config, &security);
    if let Some(limit) = config.memory_limit.or_else(sprawl_server_service::host::available_memory)
    {
        sprawl_io::memory::set_limit(limit as usize);
    }
    crate::kafka::check_request_size(&config)?;
    check_storage(&config)?;
    if !config.in_memory {
        let data = crate::node::data_dir(&config);
        crate::authentication::check_directory(&config.security.authentication, &data)?;
    }
    check_ports(&config)
}

/// Fails if the data directory cannot be a directory, or the archive's local files are missing.
fn check_storage(config: &Config) -> anyhow::Result<()> {
    if !config.in_memory
        && let Some(data) = &config.data_dir
        && let Some(existing) = data.ancestors().find(|path| path.exists())
    {
        ensure!(existing.is_dir(), "--data-dir: {} is not a directory", existing.display());
        // Not an error, because the node may run as another user than the check.
        if let Err(error) = rustix::fs::access(existing, rustix::fs::Access::WRITE_OK) {
            tracing::warn!(path = %existing.display(), %error, "this user cannot write --data-dir");
        }
    }
    match config.archive.as_ref().map(|archive| &archive.place) {
        Some(ObjectStoreConfig::Folder(path)) => crate::node::open_folder(path).map(drop),
        Some(ObjectStoreConfig::S3(options)) => crate::node::load_ca_bundle(options).map(drop),
        None => Ok(()),
    }
}

/// Fails if two listeners would bind the same port.
fn check_ports(config: &Config) -> anyhow::Result<()> {
    let protocols = &config.protocols;
    let mut ports = vec![("--bind-port", config.bind), ("--http-port", config.http)];
    ports.extend(config.health.map(|at| ("--health-port", at)));
    ports.extend(protocols.grpc.map(|at| ("--grpc-port", at)));
    ports.extend(protocols.kafka.iter().map(|it| ("--kafka-port", it.bind)));
    ports.extend(protocols.mqtt.iter().map(|it| ("--mqtt-port", it.bind)));
    ports.extend(config.kafka_listeners.iter().map(|it| ("--kafka-listeners", it.address.bind)));
    ports.extend(config.mqtt_listeners.iter().map(|it| ("--mqtt-listeners", it.bind)));
    for (index, (flag, at)) in ports.iter().enumerate().filter(|(_, (_, at))| at.port() != 0) {
        for (earlier, other) in ports[..index].iter().filter(|(_, it)| it.port() == at.port()) {
            let has_wildcard = at.ip().is_unspecified() || other.ip().is_unspecified();
            let overlaps = at == other || (has_wildcard && at.is_ipv4() == other.is_ipv4());
            ensure!(!overlaps, "{earlier} and {flag} both use port {}", at.port());
        }
    }
    Ok(())
}
