//! The storage type and the object store options.

use std::path::PathBuf;
use std::time::Duration;

use sprawl_core::broker::ArchiveOptions;
use sprawl_io::archive::objects::{S3Keys, S3Options};
use sprawl_server_formats::duration;

use super::options::OptionId;
use super::s3::endpoint;
use super::value_error::ValueError;
use super::{ConfigError, RawOptions, Source, path, rate};

/// Minimum and maximum of `--segment-size`.
const SEGMENT_BYTES: (u64, u64) = (64 << 10, 256 << 20);

/// The archive settings of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    /// The object store.
    pub place: ObjectStoreConfig,
    /// Thresholds for upload and eviction.
    pub options: ArchiveOptions,
}

/// The kind and location of an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectStoreConfig {
    /// A directory that all nodes of the cluster share.
    Folder(PathBuf),
    /// An S3 bucket.
    S3(S3Options),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StorageKind {
    Disk,
    Memory,
    Folder,
    S3,
}

impl StorageKind {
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
    fn inapplicable_options(self) -> &'static [OptionId] {
        const FOLDER: OptionId = OptionId::ArchiveFolder;
        const S3: [OptionId; 7] = [
            OptionId::S3Bucket,
            OptionId::S3Endpoint,
            OptionId::S3AccessKey,
            OptionId::S3SecretKey,
            OptionId::S3Region,
            OptionId::S3Prefix,
            OptionId::S3Addressing,
        ];
        const ARCHIVE_OPTIONS: [OptionId; 12] = [
            FOLDER,
            S3[0],
            S3[1],
            S3[2],
            S3[3],
            S3[4],
            S3[5],
            S3[6],
            OptionId::DiskToCloudAge,
            OptionId::SegmentSize,
            OptionId::SegmentAge,
            OptionId::ArchiveRate,
        ];
        match self {
            Self::Disk | Self::Memory => &ARCHIVE_OPTIONS,
            Self::Folder => &S3,
            Self::S3 => &[FOLDER],
        }
    }
}

impl RawOptions {
    /// Returns whether the storage type is `memory`, and rejects the options that conflict with it.
    pub(super) fn in_memory(&self) -> Result<bool, ConfigError> {
        let is_memory =
            self.parsed(OptionId::StorageType, StorageKind::parse)? == Some(StorageKind::Memory);
        let conflicting = [OptionId::Seeds, OptionId::ClusterKey, OptionId::DataDir]
            .iter()
            .find_map(|key| self.0.get(key));
        match conflicting {
            Some((source, _)) if is_memory => {
                let why = "cannot be used with --storage-type memory, which runs a single node \
                     without a data directory";
                Err(ConfigError::Value(source.clone(), why.to_owned()))
            }
            Some(_) | None => Ok(is_memory),
        }
    }

    /// Returns the archive settings, if the storage type has an object store.
    pub(super) fn archive(&self) -> Result<Option<Archive>, ConfigError> {
        let kind =
            self.parsed(OptionId::StorageType, StorageKind::parse)?.unwrap_or(StorageKind::Disk);
        // `MINIO_*` variables may be set for other programs, so they are not an error.
        let is_explicit = |source: &Source| match source {
            Source::Variable(name) => !name.starts_with("MINIO_"),
            Source::Flag(_) | Source::Key(_) => true,
        };
        let given = |key: &OptionId| {
            self.0.get(key).filter(|(source, _)| is_explicit(source)).map(|found| (*key, found))
        };
        if let Some((key, (source, _))) = kind.inapplicable_options().iter().find_map(given) {
            let fits = |one: StorageKind| !one.inapplicable_options().contains(&key);
            let wanted = match (fits(StorageKind::S3), fits(StorageKind::Folder)) {
                (true, false) => "s3",
                (false, true) => "folder",
                (true, true) | (false, false) => "s3 or folder",
            };
            let why = format!("requires --storage-type {wanted}");
            return Err(ConfigError::Value(source.clone(), why));
        }
        let place = match kind {
            StorageKind::Disk | StorageKind::Memory => return Ok(None),
            StorageKind::Folder => ObjectStoreConfig::Folder(self.required(
                OptionId::ArchiveFolder,
                "--archive-folder",
                path,
            )?),
            StorageKind::S3 => ObjectStoreConfig::S3(S3Options {
                bucket: self.required(OptionId::S3Bucket, "--s3-bucket", non_empty)?,
                endpoint: self.parsed(OptionId::S3Endpoint, endpoint)?,
                region: self
                    .parsed(OptionId::S3Region, non_empty)?
                    .unwrap_or_else(|| "us-east-1".to_owned()),
                keys: self.s3_keys()?,
            }),
        };
        let default = ArchiveOptions::default();
        let segment_bytes = self.size(OptionId::SegmentSize, SEGMENT_BYTES.0, SEGMENT_BYTES.1)?;
        let options = ArchiveOptions {
            segment_bytes: segment_bytes.unwrap_or(default.segment_bytes),
            segment_age: self.parsed(OptionId::SegmentAge, age)?.unwrap_or(default.segment_age),
            keep: self.parsed(OptionId::DiskToCloudAge, age)?.unwrap_or(default.keep),
            rate: self.parsed(OptionId::ArchiveRate, rate)?.unwrap_or(default.rate),
            ..default
        };
        Ok(Some(Archive { place, options }))
    }

    /// Returns the S3 credentials, if set. The access key and the secret key must be set together.
    fn s3_keys(&self) -> Result<Option<S3Keys>, ConfigError> {
        if ![OptionId::S3AccessKey, OptionId::S3SecretKey]
            .iter()
            .any(|key| self.0.contains_key(key))
        {
            return Ok(None);
        }
        Ok(Some(S3Keys {
            access_key: self.required(OptionId::S3AccessKey, "--s3-access-key", non_empty)?,
            secret_key: self.required(OptionId::S3SecretKey, "--s3-secret-key", non_empty)?,
        }))
    }

    /// Parses an option that the storage type requires.
    fn required<T, E: std::fmt::Display>(
        &self,
        key: OptionId,
        flag: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<T, ConfigError> {
        self.parsed(key, parse)?.ok_or(ConfigError::Missing(flag))
    }
}

fn non_empty(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("must not be empty") } else { Ok(text.to_owned()) }
}

pub(super) fn age(text: &str) -> Result<Duration, ValueError> {
    Ok(duration::parse(text)?)
}
