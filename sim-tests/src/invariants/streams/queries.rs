//! The queries of the workload: the SQL of each, and its result computed in batch.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error_rows::watermarks_of_late_rows;
use super::topics::{Event, Position, Topics, decode};

/// The two topics of events, and the compacted topic of customers.
pub(crate) const ORDERS: &str = "orders";
pub(crate) const PAYMENTS: &str = "payments";
pub(crate) const CUSTOMERS: &str = "customers";
/// The topics between two jobs.
const TIMED: &str = "timed_orders";
const KEYED: &str = "keyed_orders";
const TIERS: &str = "tiers";
/// The time of the last events. They close all earlier windows, while their own stay open.
pub(crate) const CLOSING_TIME: u64 = 1_000_000_000;

/// The smallest amount that passes a WHERE clause.
const AMOUNT_MIN: u64 = 20;
/// The dimensions of windows and interval joins, in milliseconds.
const WINDOW_SIZE: u64 = 1_500;
const WINDOW_SLIDE: u64 = 500;
const SESSION_GAP: u64 = 400;
const JOIN_BEFORE: u64 = 100;
const JOIN_AFTER: u64 = 400;

/// The messages that a job has sent to its errors topic, by topic and position.
pub(crate) type Excluded = BTreeSet<(&'static str, Position)>;

/// A query over the orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Query {
    Filter,
    /// An aggregate per customer, without a window.
    Totals,
    Tumbling,
    Hopping,
    Sessions,
    IntervalJoin,
    LeftIntervalJoin,
    TableJoin,
    /// The orders that have a time, in one partition, and tumbling windows over those.
    Timed,
    ChainedWindows,
    /// The orders by customer, in a topic that splits and merges, and a copy of that.
    Keyed,
    Merged,
    /// An aggregate over the table of `Totals`.
    GrandTotal,
    /// A table of the customers, and a join with it.
    Tiers,
    ChainedJoin,
    /// As `Tumbling` and `Totals`, but their jobs are replaced while they run.
    ReplacedWindows,
    ReplacedTotals,
}

impl Query {
    /// The name of the job, and of its output topic.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Filter => "large_orders",
            Self::Totals => "totals",
            Self::Tumbling => "tumbling",
            Self::Hopping => "hopping",
            Self::Sessions => "sessions",
            Self::IntervalJoin => "paid_orders",
            Self::LeftIntervalJoin => "all_orders",
            Self::TableJoin => "tiered_orders",
            Self::Timed => TIMED,
            Self::ChainedWindows => "chained_windows",
            Self::Keyed => KEYED,
            Self::Merged => "merged_orders",
            Self::GrandTotal => "grand_total",
            Self::Tiers => TIERS,
            Self::ChainedJoin => "chained_join",
            Self::ReplacedWindows => "replaced_windows",
            Self::ReplacedTotals => "replaced_totals",
        }
    }

    pub(crate) fn errors_topic(self) -> String {
        // The results of hopping windows depend on the text of each late row's error.
        let prefix = if self == Self::Hopping { "_dead." } else { "" };
        format!("{prefix}{}.errors", self.name())
    }

    pub(crate) fn is_table(self) -> bool {
        matches!(self, Self::Totals | Self::GrandTotal | Self::Tiers | Self::ReplacedTotals)
    }

    pub(crate) fn is_replaced(self) -> bool {
        matches!(self, Self::ReplacedWindows | Self::ReplacedTotals)
    }

    pub(crate) fn uses_event_time(self) -> bool {
        self.has_windows() || matches!(self, Self::IntervalJoin | Self::LeftIntervalJoin)
    }

    fn has_windows(self) -> bool {
        matches!(self, Self::Tumbling | Self::Hopping | Self::Sessions)
            || matches!(self, Self::ChainedWindows | Self::ReplacedWindows)
    }

    /// Whether an event passes the query's condition on the amount.
    pub(super) fn keeps(self, event: &Event) -> bool {
        let is_filtered = self == Self::Filter || self.has_windows();
        !is_filtered || event.amount >= AMOUNT_MIN
    }

    /// The topics of events that the query reads.
    pub(super) fn sources(self) -> &'static [&'static str] {
        match self {
            Self::IntervalJoin | Self::LeftIntervalJoin => &[ORDERS, PAYMENTS],
            Self::ChainedWindows => &[TIMED],
            Self::Merged => &[KEYED],
            Self::GrandTotal | Self::Tiers => &[],
            _ => &[ORDERS],
        }
    }

    /// The columns that tell the messages of the output topic apart.
    pub(super) fn identity(self) -> [&'static str; 2] {
        match self {
            Self::Totals | Self::GrandTotal | Self::ReplacedTotals => ["customer", "n"],
            Self::Tiers => ["id", "tier"],
            Self::IntervalJoin | Self::LeftIntervalJoin => ["id", "payment"],
            _ if self.has_windows() => ["customer", "window_start"],
            _ => ["customer", "id"],
        }
    }

    /// Returns the SELECT statement.
    pub(crate) fn select(self) -> String {
        let interval = |ms| format!("INTERVAL '{ms}' MILLISECOND");
        let aggregates = "COUNT(*) AS n, SUM(amount) AS total, MAX(id) AS newest";
        let source = self.sources().first().copied().unwrap_or_default();
        let customers = if self == Self::ChainedJoin { TIERS } else { CUSTOMERS };
        let windowed = |window: String| {
            format!(
                "SELECT customer, window_start, window_end, {aggregates} FROM {source} \
                 WHERE amount >= {AMOUNT_MIN} GROUP BY customer, {window}"
            )
        };
        let joined = |join| {
            let before = interval(JOIN_BEFORE);
            let after = interval(JOIN_AFTER);
            format!(
                "SELECT o.id AS id, p.id AS payment FROM {ORDERS} o {join} {PAYMENTS} p ON \
                 o.customer = p.customer AND p.ts BETWEEN o.ts - {before} AND o.ts + {after}"
            )
        };
        let size = interval(WINDOW_SIZE);
        let slide = interval(WINDOW_SLIDE);
        match self {
            Self::Filter => format!(
                "SELECT id, customer, amount * 2 AS twice FROM {ORDERS} \
                 WHERE amount >= {AMOUNT_MIN}"
            ),
            Self::Timed => format!("SELECT * FROM {ORDERS} WHERE ts IS NOT NULL"),
            Self::Keyed | Self::Merged => format!("SELECT id, customer, amount, ts FROM {source}"),
            Self::GrandTotal => "SELECT COUNT(*) AS customers, SUM(n) AS n FROM totals".to_owned(),
            Self::Tiers => format!("SELECT * FROM {CUSTOMERS}"),
            Self::Totals | Self::ReplacedTotals => {
                format!("SELECT customer, {aggregates} FROM {ORDERS} GROUP BY customer")
            }
            Self::Tumbling | Self::ChainedWindows | Self::ReplacedWindows => {
                windowed(format!("TUMBLE(ts, {size})"))
            }
            Self::Hopping => windowed(format!("HOP(ts, {slide}, {size})")),
            Self::Sessions => windowed(format!("SESSION(ts, {})", interval(SESSION_GAP))),
            Self::IntervalJoin => joined("JOIN"),
            Self::LeftIntervalJoin => joined("LEFT JOIN"),
            Self::TableJoin | Self::ChainedJoin => format!(
                "SELECT o.id AS id, o.customer AS customer, c.tier AS tier FROM {ORDERS} o \
                 LEFT JOIN {customers} c ON o.customer = c.id"
            ),
        }
    }

    /// Returns the SELECT statement with which the job is created. For a replaced job, it has
    /// another plan than [`Self::select`], so that the replacement rebuilds the state (rule F5a).
    pub(crate) fn first_select(self) -> String {
        let select = self.select();
        match self {
            // The same rows pass, because a stream's old results stay in its topic.
            Self::ReplacedWindows => {
                select.replace(&format!(">= {AMOUNT_MIN}"), &format!("> {}", AMOUNT_MIN - 1))
            }
            Self::ReplacedTotals => select
                .replace("SELECT customer", "SELECT amount AS customer")
                .replace("BY customer", "BY amount"),
            _ => select,
        }
    }

    /// Computes the result over the messages that are not excluded.
    pub(crate) fn evaluate(self, topics: &Topics, excluded: &Excluded) -> Vec<Value> {
        let events = |topic: &'static str| included_events(topic, topics, excluded);
        let orders = events(self.sources().first().copied().unwrap_or(ORDERS));
        let large = orders.iter().filter(|order| self.keeps(order));
        match self {
            Self::Filter => {
                let row = |Event { id, customer, amount, .. }: &Event| {
                    let twice = amount * 2;
                    json!({"id": id, "customer": customer, "twice": twice})
                };
                large.map(row).collect()
            }
            Self::Timed => orders.iter().filter(|it| it.ts.is_some()).map(|it| json!(it)).collect(),
            Self::Keyed | Self::Merged => orders.iter().map(|order| json!(order)).collect(),
            Self::GrandTotal => {
                let customers: BTreeSet<_> = orders.iter().map(|order| &order.customer).collect();
                vec![json!({"customers": customers.len(), "n": orders.len()})]
            }
            Self::Tiers => {
                let changes = topics.messages(CUSTOMERS).map(|(_, change)| (&change.key, change));
                changes.collect::<BTreeMap<_, _>>().into_values().filter_map(decode).collect()
            }
            Self::Totals | Self::ReplacedTotals => {
                aggregate(orders.iter().map(|order| (order, None)))
            }
            Self::Tumbling | Self::ChainedWindows | Self::ReplacedWindows => {
                aggregate(hopping_windows(large, WINDOW_SIZE))
            }
            Self::Hopping => {
                // A late row still counts in those of its windows that were open.
                let late = watermarks_of_late_rows(self, topics);
                let open = late.iter().flat_map(|(order, watermark)| {
                    let windows = hopping_windows(std::iter::once(order), WINDOW_SLIDE);
                    windows.filter(move |(_, window)| window.is_some_and(|it| it.1 > *watermark))
                });
                aggregate(hopping_windows(large, WINDOW_SLIDE).chain(open))
            }
            Self::Sessions => session_windows(large),
            Self::IntervalJoin => interval_join(&orders, &events(PAYMENTS), false),
            Self::LeftIntervalJoin => interval_join(&orders, &events(PAYMENTS), true),
            Self::TableJoin | Self::ChainedJoin => table_join(&orders, topics),
        }
    }
}

fn included_events(topic: &'static str, topics: &Topics, excluded: &Excluded) -> Vec<Event> {
    let kept = topics.messages(topic).filter(|(at, _)| !excluded.contains(&(topic, *at)));
    kept.filter_map(|(_, message)| decode::<Event>(message)).collect()
}

/// The start and the end of a window.
type Window = (u64, u64);

/// Pairs each event whose windows are closed with its time.
fn closed<'a>(events: impl Iterator<Item = &'a Event>) -> impl Iterator<Item = (&'a Event, u64)> {
    events.filter_map(|event| Some((event, event.ts.filter(|ts| *ts < CLOSING_TIME)?)))
}

/// Computes one row per customer and window.
fn aggregate<'a>(members: impl Iterator<Item = (&'a Event, Option<Window>)>) -> Vec<Value> {
    let mut groups = BTreeMap::<_, (u64, u64, u64)>::new();
    for (event, window) in members {
        let (n, total, newest) = groups.entry((&event.customer, window)).or_default();
        *n += 1;
        *total += event.amount;
        *newest = event.id.max(*newest);
    }
    let mut rows = Vec::new();
    for ((customer, window), (n, total, newest)) in groups {
        let mut row = json!({"customer": customer, "n": n, "total": total, "newest": newest});
        if let Some((start, end)) = window {
            row["window_start"] = start.into();
            row["window_end"] = end.into();
        }
        rows.push(row);
    }
    rows
}

fn hopping_windows<'a>(
    orders: impl Iterator<Item = &'a Event>,
    slide: u64,
) -> impl Iterator<Item = (&'a Event, Option<Window>)> {
    closed(orders).flat_map(move |(order, ts)| {
        let starts = (0..=ts / slide).rev().map(move |number| number * slide);
        let windows = starts.map(|start| (start, start + WINDOW_SIZE));
        windows.take_while(move |(_, end)| ts < *end).map(move |window| (order, Some(window)))
    })
}

fn session_windows<'a>(orders: impl Iterator<Item = &'a Event>) -> Vec<Value> {
    let mut sorted: Vec<_> = closed(orders).collect();
    sorted.sort_by_key(|(order, ts)| (&order.customer, *ts));
    let sessions = sorted.chunk_by(|(earlier, from), (later, to)| {
        earlier.customer == later.customer && to - from < SESSION_GAP
    });
    aggregate(sessions.flat_map(|session| {
        let window = (session[0].1, session[session.len() - 1].1 + SESSION_GAP);
        session.iter().map(move |(order, _)| (*order, Some(window)))
    }))
}

fn interval_join(orders: &[Event], payments: &[Event], is_left: bool) -> Vec<Value> {
    let mut rows = Vec::new();
    for (order, ordered) in closed(orders.iter()) {
        let matches = closed(payments.iter()).filter(|(payment, paid)| {
            (ordered..=ordered + JOIN_BEFORE + JOIN_AFTER).contains(&(paid + JOIN_BEFORE))
                && payment.customer == order.customer
        });
        let mut ids: Vec<_> = matches.map(|(payment, _)| Some(payment.id)).collect();
        if is_left && ids.is_empty() {
            ids.push(None);
        }
        rows.extend(ids.iter().map(|payment| json!({"id": order.id, "payment": payment})));
    }
    rows
}

fn table_join(orders: &[Event], topics: &Topics) -> Vec<Value> {
    let changes = topics.messages(CUSTOMERS).map(|(_, change)| (change.key.as_deref(), change));
    let newest: BTreeMap<_, _> = changes.collect();
    let row = |Event { id, customer, .. }: &Event| {
        let known = newest.get(&Some(customer.as_bytes())).and_then(|row| decode::<Value>(row));
        json!({"id": id, "customer": customer, "tier": known.unwrap_or_default()["tier"]})
    };
    orders.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::Message;

    use super::super::topics::event_at;
    use super::*;

    /// Evaluates a query over events at these times, and returns two columns of each row.
    fn pairs(query: Query, orders: &[u64], payments: &[u64], columns: [&str; 2]) -> Value {
        let events = |times: &[u64]| times.iter().copied().map(event_at).collect::<Vec<_>>();
        let topics = Topics::default().with(ORDERS, 0, &events(orders));
        let rows = query.evaluate(&topics.with(PAYMENTS, 0, &events(payments)), &Excluded::new());
        rows.iter().map(|row| json!([row[columns[0]], row[columns[1]]])).collect()
    }

    #[test]
    fn window_includes_its_start_but_not_its_end() {
        let counts = |query, times| pairs(query, times, &[], ["window_start", "n"]);
        let times = [3_000, 3_399, 3_799, 4_500, CLOSING_TIME];
        assert_eq!(counts(Query::Tumbling, &times), json!([[3_000, 3], [4_500, 1]]));
        assert_eq!(counts(Query::Sessions, &times), json!([[3_000, 2], [3_799, 1], [4_500, 1]]));
        assert_eq!(counts(Query::Hopping, &[3_000]), json!([[2_000, 1], [2_500, 1], [3_000, 1]]));
    }

    #[test]
    fn late_row_counts_in_its_open_windows() {
        let error = "the event time 2600 is too far behind the watermark 3800".to_owned();
        let late = Message {
            headers: [("sprawl-error".to_owned(), Some(error.into()))].into(),
            payload: Some(event_at(2_600).into()),
            ..Message::default()
        };
        let mut topics = Topics::default().with(ORDERS, 0, &[event_at(4_800), event_at(2_600)]);
        topics.insert(&Query::Hopping.errors_topic(), (0, 0), late);
        let excluded = Excluded::from([(ORDERS, (0, 1))]);

        let rows = Query::Hopping.evaluate(&topics, &excluded);
        let ends: Value = rows.iter().map(|row| row["window_end"].clone()).collect();
        assert_eq!(ends, json!([4_000, 5_000, 5_500, 6_000]));
    }

    #[test]
    fn interval_includes_both_bounds() {
        let orders = [1_000, 5_000];
        let payments = [899, 900, 1_400, 1_401];
        let join = |query| pairs(query, &orders, &payments, ["id", "payment"]);
        assert_eq!(join(Query::IntervalJoin), json!([[1_000, 900], [1_000, 1_400]]));
        assert_eq!(join(Query::LeftIntervalJoin)[2], json!([5_000, null]));
    }
}
