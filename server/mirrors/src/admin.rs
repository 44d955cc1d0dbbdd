//! Creates, changes, pauses, resumes and deletes mirrors.

use std::time::Duration;

use sprawl_core::cluster::metadata::{CatalogChange, SettingUpdate, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::ids::{IdHash, TopicName};
use sprawl_core::time::WallTime;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use crate::Mirrors;
use crate::definition::{Connection, FailbackRecord, Mirror, Phase, TopicLink};
use crate::status::MirrorInfo;
use crate::topics::{CHANGE_TOPICS_MAX, has_lost_messages};
use crate::transport::{check_ca, check_url};

const MIRRORS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 100;
const URLS_MAX: usize = 16;
const URL_BYTES_MAX: usize = 300;
const PATTERNS_MAX: usize = 64;
const CA_BYTES_MAX: usize = 32 << 10;
/// The lowest rate limit, in bytes per second.
const RATE_LIMIT_MIN: u64 = 1 << 10;
/// The start of the names of the secrets that a mirror may send. It may contact any host, so it
/// must not be able to name the secret of a connector.
const SECRET_PREFIX: &str = "mirror-";
/// The time after a resume in which a topic passes over offsets that its source has removed.
const SKIP_TIME: Duration = Duration::from_secs(60);

/// A request to create a mirror.
#[derive(Debug)]
pub struct NewMirror {
    /// The name of the mirror.
    pub name: String,
    /// The patterns of the topics to copy.
    pub topics: Vec<String>,
    /// The connection settings of the source.
    pub connection: Connection,
}

/// A change of a mirror. `None` keeps a value.
#[derive(Debug)]
pub struct MirrorPatch {
    /// The patterns of the topics to copy.
    pub topics: Option<Vec<String>>,
    /// The URLs of the source's nodes.
    pub urls: Option<Vec<String>>,
    /// The name of the secret that holds the token.
    pub token_secret: Option<Option<String>>,
    /// The CA certificates of the source.
    pub ca_pem: Option<Option<String>>,
    /// The limit on the rate of copying.
    pub rate_limit: Option<Option<u64>>,
    /// Whether the link compresses messages.
    pub compresses: Option<bool>,
}

impl Mirrors {
    /// Creates a mirror. Repeating the request returns the existing one.
    pub async fn create_mirror(
        &self,
        caller: &Caller,
        new: NewMirror,
    ) -> Result<MirrorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let mirror =
            self.new_mirror(caller, new.name, parse_patterns(&new.topics)?, new.connection)?;
        let stored = self.service.edit_catalog(|view| match Mirror::find(view, &mirror.name) {
            Ok(old)
                if old.follows()
                    && (&old.connection, &old.patterns)
                        == (&mirror.connection, &mirror.patterns) =>
            {
                Ok((CatalogChange::default(), old))
            }
            Ok(_) => {
                Err(ServiceError::Conflict(format!("mirror '{}' already exists", mirror.name)))
            }
            Err(_) => check_room(view).map(|()| (storing(view, &mirror), mirror.clone())),
        });
        Ok(self.mirror_info(stored.await?).await)
    }

    /// Changes a mirror's source or topics, and clears its failure.
    pub async fn update_mirror(
        &self,
        caller: &Caller,
        name: &str,
        patch: MirrorPatch,
    ) -> Result<MirrorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let patterns = patch.topics.as_deref().map(parse_patterns).transpose()?;
        let edited = self.edit_mirror(name, |mirror| {
            let Connection { urls, token_secret, ca_pem, rate_limit, compresses } =
                mirror.connection.clone();
            mirror.connection = Connection {
                urls: patch.urls.clone().unwrap_or(urls),
                token_secret: patch.token_secret.clone().unwrap_or(token_secret),
                ca_pem: patch.ca_pem.clone().unwrap_or(ca_pem),
                rate_limit: patch.rate_limit.unwrap_or(rate_limit),
                compresses: patch.compresses.unwrap_or(compresses),
            };
            if patterns.is_some() && mirror.stage(&self.service.view()).is_some() {
                let detail = "the topics cannot change during a switchover; retry later";
                return Err(ServiceError::Conflict(detail.to_owned()));
            }
            patterns.iter().for_each(|patterns| mirror.patterns.clone_from(patterns));
            mirror.failure = None;
            check_connection(&mirror.connection)
        });
        Ok(self.mirror_info(edited.await?).await)
    }

    /// Returns the writes that pause all mirrors of a backup, whose sources have moved on.
    pub fn pause_all(backup: &View) -> Vec<SettingUpdate> {
        let following = Mirror::all(backup).filter(Mirror::follows);
        following.map(|old| Mirror { is_paused: true, ..old }.store(backup.level)).collect()
    }

    /// Pauses a mirror, or resumes it and its failed topics.
    pub async fn set_mirror_paused(
        &self,
        caller: &Caller,
        name: &str,
        is_paused: bool,
    ) -> Result<MirrorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let edited = self.edit_mirror(name, |mirror| {
            mirror.is_paused = is_paused;
            if !is_paused {
                mirror.failure = None;
            }
            Ok(())
        });
        let mirror = edited.await?;
        let mut failed = mirror.links(&self.service.view());
        failed.retain(|link| link.failure.is_some() && !has_lost_messages(link) && !is_paused);
        let skips_until = WallTime(self.service.now().0 + SKIP_TIME.as_millis() as u64);
        for links in failed.chunks(CHANGE_TOPICS_MAX.get()) {
            self.edit_following(&mirror, |view, change| {
                let current = links.iter().filter_map(|link| mirror.link(view, &link.topic));
                let resumed = current.map(|link| TopicLink { failure: None, skips_until, ..link });
                change.updates.extend(resumed.map(|link| mirror.store_link(&link, view.level)));
            })
            .await?;
        }
        Ok(self.mirror_info(mirror).await)
    }

    /// Makes the caller the owner of a mirror.
    pub async fn take_mirror(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<MirrorInfo, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let edited = self.edit_mirror(name, |mirror| {
            mirror.owner = Some(self.service.actors().new_owner(caller)?);
            Ok(())
        });
        Ok(self.mirror_info(edited.await?).await)
    }

    /// Deletes a mirror, and keeps its topics. With `is_forced`, it first promotes them.
    pub async fn delete_mirror(
        &self,
        caller: &Caller,
        name: &str,
        is_forced: bool,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        self.service.sync_catalog().await?;
        let view = self.service.view();
        if let Some(record) = FailbackRecord::find(&view, name) {
            return self.abandon_failback(&record).await;
        }
        let mirror = Mirror::find(&view, name)?;
        let has_copies = mirror.links(&view).iter().any(|link| mirror.owns(&view, &link.topic));
        if (has_copies || mirror.stage(&view).is_some()) && !is_forced {
            let detail =
                format!("mirror '{name}' has read-only topics; promote it first, or use force");
            return Err(ServiceError::Conflict(detail));
        }
        self.force_promotion(&mirror).await?;
        self.remove_links(&mirror).await?;
        self.service
            .edit_catalog(|view| {
                let updates = vec![(mirror.reread(view)?.key(), None)];
                Ok((CatalogChange { updates, topics: Vec::new() }, ()))
            })
            .await
    }

    /// Removes the links and the owner of a mirror that has ended.
    pub(crate) async fn remove_links(&self, mirror: &Mirror) -> Result<(), ServiceError> {
        let links = mirror.links(&self.service.view());
        let mut updates: Vec<_> =
            links.iter().map(|link| (mirror.link_key(&link.topic), None)).collect();
        updates.extend(mirror.owner.is_some().then(|| (mirror.owner_key(), None)));
        self.service
            .edit_catalog(|_| {
                Ok((CatalogChange { updates: updates.clone(), topics: Vec::new() }, ()))
            })
            .await
    }

    /// Checks the settings of a mirror, and gives it a token.
    pub(crate) fn new_mirror(
        &self,
        caller: &Caller,
        name: String,
        patterns: Vec<TopicPattern>,
        connection: Connection,
    ) -> Result<Mirror, ServiceError> {
        let parsed: TopicName =
            name.parse().map_err(|error| ServiceError::invalid("name", error))?;
        if name.len() > NAME_BYTES_MAX || parsed.is_system() {
            let rule =
                format!("must have 1 to {NAME_BYTES_MAX} characters, and not start with '_'");
            return Err(ServiceError::invalid("name", rule));
        }
        check_connection(&connection)?;
        let token = self.random_token();
        let created = self.service.now();
        Ok(Mirror {
            name,
            token,
            connection,
            patterns,
            created,
            source_cluster: None,
            is_paused: false,
            failure: None,
            phase: Phase::Following,
            reverses: None,
            owner: self.service.actors().owner_for(caller)?,
        })
    }

    /// Returns a random number that fits every stored form.
    pub(crate) fn random_token(&self) -> u64 {
        IdHash::of(self.service.generate_id().as_bytes()).slot() >> 12
    }

    /// Changes a mirror that has not been promoted.
    pub(crate) async fn edit_mirror(
        &self,
        name: &str,
        change: impl Fn(&mut Mirror) -> Result<(), ServiceError>,
    ) -> Result<Mirror, ServiceError> {
        self.service
            .edit_catalog(|view| {
                let mut mirror = Mirror::find(view, name)?;
                if !mirror.follows() {
                    return Err(ServiceError::Conflict(format!(
                        "mirror '{name}' has been promoted"
                    )));
                }
                change(&mut mirror)?;
                Ok((storing(view, &mirror), mirror))
            })
            .await
    }
}

pub(crate) fn storing(view: &View, mirror: &Mirror) -> CatalogChange {
    let mut updates = vec![mirror.store(view.level)];
    updates.extend(
        mirror.owner.as_ref().map(|owner| mirror.owner_key().set_owner(Some(owner), view.level)),
    );
    CatalogChange { updates, topics: Vec::new() }
}

pub(crate) fn check_room(view: &View) -> Result<(), ServiceError> {
    if Mirror::all(view).count() >= MIRRORS_MAX {
        return Err(ServiceError::Conflict(format!("a cluster has at most {MIRRORS_MAX} mirrors")));
    }
    Ok(())
}

pub(crate) fn parse_patterns(texts: &[String]) -> Result<Vec<TopicPattern>, ServiceError> {
    if !(1..=PATTERNS_MAX).contains(&texts.len()) {
        return Err(ServiceError::invalid(
            "topics",
            format!("must have 1 to {PATTERNS_MAX} patterns"),
        ));
    }
    let parse = |text: &String| match text.starts_with('_') {
        true => Err(ServiceError::invalid("topics", "system topics cannot be mirrored")),
        false => text.parse().map_err(|error| ServiceError::invalid("topics", error)),
    };
    texts.iter().map(parse).collect()
}

fn check_connection(connection: &Connection) -> Result<(), ServiceError> {
    let Connection { urls, token_secret, ca_pem, rate_limit, .. } = connection;
    if !(1..=URLS_MAX).contains(&urls.len()) || urls.iter().any(|url| url.len() > URL_BYTES_MAX) {
        let rule = format!("must have 1 to {URLS_MAX} URLs of at most {URL_BYTES_MAX} bytes");
        return Err(ServiceError::invalid("source", rule));
    }
    urls.iter()
        .try_for_each(|url| check_url(url))
        .map_err(|why| ServiceError::invalid("source", why))?;
    let is_name =
        |name: &String| name.starts_with(SECRET_PREFIX) && name.parse::<TopicName>().is_ok();
    if !token_secret.iter().all(is_name) {
        let rule = format!("must be the name of a secret file that starts with '{SECRET_PREFIX}'");
        return Err(ServiceError::invalid("token_secret", rule));
    }
    if ca_pem.as_ref().is_some_and(|pem| pem.len() > CA_BYTES_MAX) {
        return Err(ServiceError::invalid("ca_pem", format!("may have {CA_BYTES_MAX} bytes")));
    }
    ca_pem.iter().try_for_each(|pem| check_ca(pem)).map_err(ServiceError::Invalid)?;
    if rate_limit.is_some_and(|limit| !(RATE_LIMIT_MIN..=1 << 50).contains(&limit)) {
        return Err(ServiceError::invalid("rate_limit", "must be from 1KiB to 1PiB per second"));
    }
    Ok(())
}
