//! The storage type and the object store options.

use std::path::PathBuf;
use std::time::Duration;

use sprawl_core::broker::ArchiveOptions;
use sprawl_io::archive::objects::{S3Keys, S3Options};

use super::options::Key;
use super::{ConfigError, Given, Source, path, rate};
use crate::duration;

/// Minimum and maximum of `--segment-size`.
const SEGMENT_BYTES: (u64, u64) = (64 << 10, 256 << 20);

/// The archive settings of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    /// The object store.
    pub place: Place,
    /// Thresholds for upload and eviction.
    pub options: ArchiveOptions,
}

/// The kind and location of an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A directory that all nodes of the cluster share.
    Folder(PathBuf),
    /// An S3 bucket.
    S3(S3Options),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Type {
    Disk,
    Memory,
    Folder,
    S3,
}

impl Type {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text.to_ascii_lowercase().as_str() {
            "disk" => Ok(Self::Disk),
            "memory" => Ok(Self::Memory),
            "folder" => Ok(Self::Folder),
            "s3" => Ok(Self::S3),
            _ => Err("the storage type is disk, memory, folder or s3"),
        }
    }

    /// Returns the options that do not apply to this storage type.
    fn foreign(self) -> &'static [Key] {
        const FOLDER: Key = Key::ArchiveFolder;
        const S3: [Key; 5] =
            [Key::S3Bucket, Key::S3Endpoint, Key::S3User, Key::S3Secret, Key::S3Region];
        const NONE: [Key; 10] = [
            FOLDER,
            S3[0],
            S3[1],
            S3[2],
            S3[3],
            S3[4],
            Key::DiskToCloudAge,
            Key::SegmentSize,
            Key::SegmentAge,
            Key::ArchiveRate,
        ];
        match self {
            Self::Disk | Self::Memory => &NONE,
            Self::Folder => &S3,
            Self::S3 => &[FOLDER],
        }
    }
}

impl Given {
    /// Returns whether the storage type is `memory`, and rejects the options that conflict with it.
    pub(super) fn in_memory(&self) -> Result<bool, ConfigError> {
        let is_it = self.take(Key::StorageType, Type::parse)? == Some(Type::Memory);
        let others = [Key::Seeds, Key::Secret, Key::DataDir].iter().find_map(|key| self.0.get(key));
        match others.filter(|_| is_it) {
            Some((source, _)) => {
                let why = "cannot be used with --storage-type memory, which runs a single node without a data directory";
                Err(ConfigError::Value(source.clone(), why.to_owned()))
            }
            None => Ok(is_it),
        }
    }

    /// Returns the archive settings, if the storage type has an object store.
    pub(super) fn archive(&self) -> Result<Option<Archive>, ConfigError> {
        let kind = self.take(Key::StorageType, Type::parse)?.unwrap_or(Type::Disk);
        // `MINIO_*` variables may be set for other programs, so they are not an error.
        let is_said = |source: &Source| match source {
            Source::Variable(name) => !name.starts_with("MINIO_"),
            Source::Flag(_) | Source::Key(_) => true,
        };
        let given = |key: &Key| {
            self.0.get(key).filter(|(source, _)| is_said(source)).map(|found| (*key, found))
        };
        if let Some((key, (source, _))) = kind.foreign().iter().find_map(given) {
            let fits = |one: Type| !one.foreign().contains(&key);
            let wanted = match (fits(Type::S3), fits(Type::Folder)) {
                (true, false) => "s3",
                (false, true) => "folder",
                (true, true) | (false, false) => "s3 or folder",
            };
            let why = format!("requires --storage-type {wanted}");
            return Err(ConfigError::Value(source.clone(), why));
        }
        let place = match kind {
            Type::Disk | Type::Memory => return Ok(None),
            Type::Folder => {
                Place::Folder(self.need(Key::ArchiveFolder, "--archive-folder", path)?)
            }
            Type::S3 => Place::S3(S3Options {
                bucket: self.need(Key::S3Bucket, "--s3-bucket", text)?,
                endpoint: self.take(Key::S3Endpoint, endpoint)?,
                region: self.take(Key::S3Region, text)?.unwrap_or_else(|| "us-east-1".to_owned()),
                keys: self.keys()?,
            }),
        };
        let default = ArchiveOptions::default();
        let segment_bytes = self.size(Key::SegmentSize, SEGMENT_BYTES.0, SEGMENT_BYTES.1)?;
        let options = ArchiveOptions {
            segment_bytes: segment_bytes.unwrap_or(default.segment_bytes),
            segment_age: self.take(Key::SegmentAge, age)?.unwrap_or(default.segment_age),
            keep: self.take(Key::DiskToCloudAge, age)?.unwrap_or(default.keep),
            rate: self.take(Key::ArchiveRate, rate)?.unwrap_or(default.rate),
            ..default
        };
        Ok(Some(Archive { place, options }))
    }

    /// Returns the S3 credentials, if set. The access key and the secret key must be set together.
    fn keys(&self) -> Result<Option<S3Keys>, ConfigError> {
        if ![Key::S3User, Key::S3Secret].iter().any(|key| self.0.contains_key(key)) {
            return Ok(None);
        }
        Ok(Some(S3Keys {
            access_key: self.need(Key::S3User, "--s3-access-key", text)?,
            secret_key: self.need(Key::S3Secret, "--s3-secret-key", text)?,
        }))
    }

    /// Parses an option that the storage type requires.
    fn need<T, E: std::fmt::Display>(
        &self,
        key: Key,
        flag: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<T, ConfigError> {
        self.take(key, parse)?.ok_or(ConfigError::Missing(flag))
    }
}

fn text(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("must not be empty") } else { Ok(text.to_owned()) }
}

/// Parses an endpoint URL. The scheme defaults to `http://`, which MinIO users often omit.
fn endpoint(text: &str) -> Result<String, &'static str> {
    let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    match host {
        Some(host) if !host.is_empty() && !host.contains(char::is_whitespace) => Ok(url),
        Some(_) | None => Err("must be a URL such as http://127.0.0.1:9000"),
    }
}

pub(super) fn age(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|error| error.to_string())
}
