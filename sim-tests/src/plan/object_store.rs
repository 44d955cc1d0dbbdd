//! The object store settings and faults of a plan.

use serde::Deserialize;
use serde::Serialize;

use crate::plan::Draw;

/// How many of a hundred runs have an object store.
const PERCENT: u64 = 40;

/// What the disks keep for no longer is looked for in the object store soon.
const KEEP_MS_SHORT: u64 = 1_000;

/// What goes to the object store of a run, and how good that is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BucketPlan {
    /// How many bytes make an object, and after what time fewer do.
    pub(crate) segment_bytes: u64,
    pub(crate) segment_age_ms: u64,
    /// For how long the disks keep what is there, and the store what nobody retains.
    pub(crate) keep_ms: u64,
    pub(crate) linger_ms: u64,
    /// How long an answer takes at most.
    pub(crate) answer_us_max: u64,
    /// How many of a thousand requests fail, done or not.
    pub(crate) fail_permille: u64,
    /// When it does not answer, and for how long.
    pub(crate) away_ms: Vec<(u64, u64)>,
    /// How many of a thousand segments somebody removes when they have just been read back, once
    /// each.
    #[serde(default)]
    pub(crate) lost_permille: u64,
    /// How many of a hundred processes find another store in its place, from some moment on until
    /// all heals: a folder below a disk that is not mounted, or a wrong setting.
    #[serde(default)]
    pub(crate) astray_percent: u64,
}

impl BucketPlan {
    /// The object store of a run, if it has one; `calm` leaves all faults out. The disks keep what
    /// is there for `keep_ms_max` at most.
    pub(crate) fn draw(
        dice: &mut Draw,
        calm: bool,
        chaos_ms: u64,
        keep_ms_max: u64,
    ) -> Option<Self> {
        dice.percent(PERCENT).then_some(())?;
        let mut plan = Self {
            segment_bytes: dice.log_range(500, 20_000),
            segment_age_ms: dice.log_range(500, 20_000),
            keep_ms: dice.pick(&[0, 0, 0, 0, 1_000, 1_000, 1_000, keep_ms_max]),
            linger_ms: dice.log_range(1_000, 20_000),
            answer_us_max: dice.log_range(1_000, 500_000),
            fail_permille: dice.pick(&[0, 20, 300]),
            away_ms: Vec::new(),
            lost_permille: 0,
            astray_percent: 0,
        };
        if calm {
            plan.fail_permille = 0;
        } else if dice.percent(50) {
            let times = dice.range(1, 3);
            let away = |dice: &mut Draw| (dice.range(0, chaos_ms), dice.log_range(500, 20_000));
            plan.away_ms = (0..times).map(|_| away(dice)).collect();
        }
        // What the disks keep for long is not missed before all is over.
        if !calm && plan.keep_ms <= KEEP_MS_SHORT {
            plan.lost_permille = dice.pick(&[0, 0, 100]);
        }
        if !calm {
            plan.astray_percent = dice.pick(&[0, 0, 30]);
        }
        Some(plan)
    }

    /// Divides the upload age, the deletion delay and the outages by `factor`, for a short plan.
    pub(crate) fn compress(&mut self, factor: u64) {
        self.segment_age_ms = (self.segment_age_ms / factor).max(500);
        self.linger_ms = (self.linger_ms / factor).max(1_000);
        for (at_ms, for_ms) in &mut self.away_ms {
            (*at_ms, *for_ms) = (*at_ms / factor, *for_ms / factor);
        }
    }
}
