//! Repairs a database that does not open: rebuilds its index, and passes over lost files (rule X8).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::RocksOptions;
use super::directory::SegmentDirectory;
use super::index_copy::CopiedIndex;
use super::opening::{CheckedDatabase, marker_path, open_error, open_read_only};
use super::stripes::in_stripe;
use super::sync_marker::SyncMarker;
use super::table::RocksTable;
use super::tuning::INDEX;
use crate::storage::OpenError;
use crate::storage::segments::{SalvagedFiles, Table};

/// The planned repair of a damaged database. Nothing has been changed yet.
pub struct Salvage {
    /// The reason why the database does not open.
    pub problem: String,
    /// The segment files that are missing or too short. Their entries become unreadable.
    pub damaged_files: Vec<String>,
    /// The number of synced writes that are lost; `None` if the number is unknown. Such a write may
    /// hold anything, including acknowledged messages and the node's vote.
    pub lost_writes: Option<u64>,
    repairs: Vec<StripeRepair>,
}

/// The repair of one stripe.
struct StripeRepair {
    /// The copy that replaces the index, if that is damaged.
    copy: Option<Arc<CopiedIndex>>,
    database: CheckedDatabase,
}

/// The file whose presence says that the index has to be rebuilt.
pub(super) fn rebuild_path(database: &Path) -> PathBuf {
    database.with_extension("rebuild")
}

impl Salvage {
    /// Examines all stripes of the database in `path`, of which the identity file has `recorded`.
    /// Returns `None` if they open as they are.
    pub(crate) fn plan(
        path: &Path,
        options: &RocksOptions,
        recorded: usize,
    ) -> Result<Option<Self>, OpenError> {
        let mut plans = Vec::new();
        for database in CheckedDatabase::unchecked_stripes(path, options, recorded, recorded)? {
            let stripe = database.stripe;
            plans.extend(Self::plan_stripe(database).map_err(|error| in_stripe(stripe, error))?);
        }
        Ok(plans.into_iter().reduce(Self::merge))
    }

    fn plan_stripe(database: CheckedDatabase) -> Result<Option<Self>, OpenError> {
        let path = &database.path;
        let is_flagged = rebuild_path(path).exists();
        let problem = match database.verify() {
            Err(error) => error.to_string(),
            Ok(_) if is_flagged => "a read found the index corrupt".to_owned(),
            Ok(_) => return Ok(None),
        };
        let noted = SyncMarker::read(&marker_path(path)).ok().flatten();
        let open_intact = |noted| {
            let table = RocksTable::read_only(open_read_only(path, database.sizes, noted).ok()?);
            let is_intact = table.db.cf_handle(INDEX).is_some() && table.all().all(|it| it.is_ok());
            is_intact.then_some(table)
        };
        let own = if is_flagged { None } else { noted.and_then(open_intact) };
        let (table, copy): (Arc<dyn Table>, _) = match own {
            Some(table) => (Arc::new(table), None),
            None => {
                let is_current = |copy: &CopiedIndex| copy.sequence >= noted.unwrap_or(0).max(1);
                let copy = CopiedIndex::read(path).ok().filter(is_current).map(Arc::new);
                let lost =
                    || OpenError::Failed(format!("the index has no intact copy, and {problem}"));
                (copy.clone().ok_or_else(lost)?, copy)
            }
        };
        let files = SalvagedFiles::survey(&SegmentDirectory::of_database(path), table)?;
        let prefix = match database.stripe {
            0 => String::new(),
            stripe => format!("stripe {stripe}: "),
        };
        Ok(Some(Self {
            problem: format!("{prefix}{problem}"),
            damaged_files: files.damaged.iter().map(|id| format!("{prefix}{id}")).collect(),
            lost_writes: files.lost_writes,
            repairs: vec![StripeRepair { copy, database }],
        }))
    }

    fn merge(mut self, other: Self) -> Self {
        self.problem = format!("{}; {}", self.problem, other.problem);
        self.damaged_files.extend(other.damaged_files);
        self.lost_writes = self.lost_writes.zip(other.lost_writes).map(|(own, more)| own + more);
        self.repairs.extend(other.repairs);
        self
    }

    /// Whether the index is rebuilt from its copy.
    #[must_use]
    pub fn rebuilds_index(&self) -> bool {
        self.repairs.iter().any(|repair| repair.copy.is_some())
    }

    /// Carries out the repair, and accepts any loss. After a crash, plan and apply it again.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    pub fn apply(self) -> Result<(), OpenError> {
        self.repairs.into_iter().try_for_each(StripeRepair::apply)
    }
}

impl StripeRepair {
    fn apply(self) -> Result<(), OpenError> {
        let path = &self.database.path;
        let directory = SegmentDirectory::of_database(path);
        directory.ensure_exists().map_err(open_error)?;
        if self.copy.is_some() {
            delete_index(path).map_err(open_error)?;
        }
        let table = self.database.open_table()?;
        if let Some(copy) = &self.copy {
            let all = copy.values.iter().map(|(key, value)| (*key, Some(value.clone())));
            table.commit(&all.collect()).map_err(|error| OpenError::Failed(error.to_string()))?;
        }
        table.start_copy(path);
        SalvagedFiles::survey(&directory, table.clone())?.apply(&directory)?;
        table.close();
        if self.copy.is_some() {
            fs::remove_file(rebuild_path(path)).map_err(open_error)?;
        }
        Ok(())
    }
}

/// Deletes RocksDB's files, after recording that the index is being rebuilt.
fn delete_index(database: &Path) -> io::Result<()> {
    fs::File::create(rebuild_path(database))?;
    // This syncs the directory of both files.
    SyncMarker::create(&marker_path(database))?;
    for entry in fs::read_dir(database)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
