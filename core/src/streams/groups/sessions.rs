//! Session windows. A session is stored by its start, so that a row that extends it changes one
//! row of the state. Its timer stays at the end that it first had, and moves only when it is due.

use super::{Contribution, Group, Groups, set_timer, slice_key};
use crate::streams::accumulator::Sign;
use crate::streams::plan::Aggregation;
use crate::streams::state::{Section, State, read_time};
use crate::zoo::is_planted;

impl Groups {
    /// Adds a row to the session that holds it or to a new one, which absorbs the next session if
    /// that starts within the gap.
    pub(super) fn add_to_session(
        &mut self,
        gap: i64,
        aggregation: &Aggregation,
        row: &Contribution,
        state: &mut State<'_>,
    ) {
        let form = self.form;
        let end = row.time + gap;
        let create = || Group::new(form, aggregation, &row.keys, (row.time, end));
        let (previous, next) = starts_around(&row.key, row.time, state);
        let next = next.filter(|start| *start < end);
        let next = next.and_then(|start| self.remove(&slice_key(&row.key, start), state));
        let holding = (previous.map(|start| slice_key(&row.key, start)))
            .filter(|key| self.open(key.clone(), state, create).window.1 > row.time);
        let key = holding.unwrap_or_else(|| {
            // Sessions are looked up in the state, so a new one cannot wait for the flush.
            let key = slice_key(&row.key, row.time);
            state.write(key.clone(), &create());
            set_timer(&row.key, end, state);
            key
        });
        let session = self.open(key, state, create);
        session.window.1 = if is_planted("session-window-end-moves-back") {
            end
        } else {
            session.window.1.max(end)
        };
        let of_row = session.update(form, aggregation, row, Sign::Add, state);
        let of_next = next.and_then(|next| session.merge(next));
        self.left_out.extend(of_row.or(of_next));
    }

    fn remove(&mut self, key: &[u8], state: &mut State<'_>) -> Option<Group> {
        let stored = state.take(key)?;
        self.bytes += stored.len();
        self.changed.remove(key).map(|changed| changed.group).or_else(|| state.decode(&stored))
    }
}

/// The starts of a key's last session up to a time, and of its first one after it. The state is
/// read only forwards, so a key with many sessions needs a binary search.
fn starts_around(key: &[u8], time: i64, state: &State<'_>) -> (Option<i64>, Option<i64>) {
    let prefix = Section::Slice.key(&[key]);
    let first_from =
        |from| read_time(&state.seek(&prefix, &slice_key(key, from))?.0[prefix.len()..]);
    let mut previous = None;
    let mut high = time;
    loop {
        let next = first_from(previous.map_or(i64::MIN, |start: i64| start + 1));
        let Some(low) = next.filter(|start| *start <= time) else { return (previous, next) };
        if previous.replace(low).is_some() {
            let middle = low.midpoint(high);
            match first_from(middle).filter(|start| *start <= time) {
                Some(start) => previous = Some(start),
                None => high = middle,
            }
        }
    }
}

/// Removes a key's first session if it has ended by `due`. Otherwise sets a timer for its end.
pub(super) fn close(key: &[u8], due: i64, state: &mut State<'_>) -> Option<Group> {
    let prefix = Section::Slice.key(&[key]);
    let session: Group = state.decode(&state.seek(&prefix, &[])?.1)?;
    if session.window.1 > due {
        set_timer(key, session.window.1, state);
        return None;
    }
    state.delete(&slice_key(key, session.window.0));
    Some(session)
}
