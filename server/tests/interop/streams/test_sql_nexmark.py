"""Each question of the Nexmark benchmark gets PostgreSQL's answer from jobs, or a clear refusal."""

import contextlib
import json
import random
from datetime import UTC, datetime, timedelta

import pytest
from connector_calls import connector_flags, create, table_config
from differential.results import ask_postgres, current_rows, difference
from differential.tables import insert
from nodes import Node, wait_for
from postgres_server import Postgres
from sql_jobs import messages, run, settle

# The events cross midnight. Each partition ends with one at END, which closes the earlier windows.
START = datetime(2024, 5, 1, 23, 59, tzinfo=UTC)
END = datetime(2024, 5, 3, tzinfo=UTC)
COLUMNS = {
    "person": "id bigint, name text, city text, state text, ts timestamptz",
    "auction": "id bigint, item text, seller bigint, category bigint, expires timestamptz,"
    " ts timestamptz",
    "bid": "id bigint, auction bigint, bidder bigint, price bigint, channel text, url text,"
    " ts timestamptz",
}
TEN = "INTERVAL '10' SECOND"
CLOSED = f"ts < '{END}'"
BIN = f"date_bin({TEN}, ts, 'epoch')"
VALID_BIDS = "FROM bid b JOIN auctions a ON b.auction = a.id WHERE b.ts BETWEEN a.ts AND a.expires"
SALES = f"SELECT a.id, a.category, a.seller, MAX(b.price) AS price {VALID_BIDS} GROUP BY 1, 2, 3"
STATISTICS = """COUNT(*) AS bids, COUNT(*) FILTER (WHERE price < 1000) AS cheap,
    COUNT(DISTINCT bidder) AS bidders, COUNT(DISTINCT auction) AS auctions,
    COUNT(DISTINCT bidder) FILTER (WHERE price >= 5000) AS high_bidders"""


def step(heading, select, reference=None):
    """A job, and the query of the view that has its name in PostgreSQL."""
    return heading.split()[1], f"CREATE {heading} AS {select}", reference or select


def windowed(name, columns, source, keys=""):
    reference = f"SELECT {BIN} AS start, {columns} FROM {source} WHERE {CLOSED} GROUP BY {keys} 1"
    select = f"SELECT window_start AS start, {columns} FROM {source} GROUP BY {keys}"
    return step(f"STREAM {name}", f"{select} TUMBLE(ts, {TEN})", reference)


# A job whose name has a suffix is an earlier step of a chain. `people` and `auctions` are tables.
JOBS = [
    step("STREAM q0", "SELECT auction, bidder, price, ts FROM bid"),
    step("STREAM q1", "SELECT auction, bidder, 0.908 * price AS euros, ts FROM bid"),
    step("STREAM q2", "SELECT auction, price FROM bid WHERE MOD(auction, 7) = 0"),
    step(
        "TABLE q3 WITH (key = 'id')",
        """SELECT a.id, p.name, p.city, p.state FROM auctions a JOIN people p ON a.seller = p.id
        WHERE a.category = 1 AND p.state IN ('OR', 'ID', 'CA')""",
    ),
    step("TABLE q4_sales", SALES),
    step("TABLE q4", "SELECT category, AVG(price) AS price FROM q4_sales GROUP BY category"),
    step(
        "STREAM q5_counts",
        f"""SELECT auction, window_start AS start, COUNT(*) AS bids FROM bid
        GROUP BY auction, HOP(ts, INTERVAL '2' SECOND, {TEN})""",
        f"""SELECT auction, date_bin('2s', ts, 'epoch') - hop * INTERVAL '2s' AS start,
        COUNT(*) AS bids FROM bid, generate_series(0, 4) hop WHERE {CLOSED} GROUP BY 1, 2""",
    ),
    step(
        "STREAM q5_most",
        """SELECT window_start AS start, MAX(c.bids) AS bids FROM q5_counts c
        GROUP BY TUMBLE(c.start, INTERVAL '2' SECOND)""",
        "SELECT start, MAX(bids) AS bids FROM q5_counts GROUP BY start",
    ),
    step(
        "STREAM q5",
        """SELECT c.auction, c.start, c.bids FROM q5_counts c JOIN q5_most m
        ON c.bids = m.bids AND m.start BETWEEN c.start AND c.start""",
    ),
    windowed("q7_highest", "MAX(price) AS price", "bid"),
    step(
        "STREAM q7",
        f"""SELECT b.auction, b.bidder, b.price, b.ts FROM bid b JOIN q7_highest h
        ON b.price = h.price AND b.ts >= h.start AND b.ts < h.start + {TEN}""",
    ),
    windowed("q8_people", "id, name", "person", "id, name,"),
    windowed("q8_sellers", "seller", "auction", "seller,"),
    step(
        "STREAM q8",
        """SELECT p.id, p.name, p.start FROM q8_people p JOIN q8_sellers s
        ON p.id = s.seller AND s.start BETWEEN p.start AND p.start""",
    ),
    step("STREAM q9_valid", f"SELECT b.auction, a.item, b.bidder, b.price, b.ts {VALID_BIDS}"),
    step(
        "TABLE q9",
        """SELECT DISTINCT ON (auction) auction, item, bidder, price, ts FROM q9_valid
        ORDER BY auction, price DESC, ts""",
    ),
    step(
        "STREAM q10",
        "SELECT id, ts::date AS folder, substr(ts::text, 12, 5) AS file FROM bid",
    ),
    step(
        "STREAM q11",
        f"""SELECT bidder, COUNT(*) AS bids, window_start AS start, window_end AS ts FROM bid b
        GROUP BY bidder, SESSION(b.ts, {TEN})""",
        f"""SELECT bidder, COUNT(*) AS bids, MIN(ts) AS start, MAX(ts) + {TEN} AS ts FROM (
            SELECT *, COUNT(*) FILTER (WHERE gap >= {TEN}) OVER (PARTITION BY bidder ORDER BY ts) n
            FROM (SELECT *, ts - lag(ts) OVER (PARTITION BY bidder ORDER BY ts) gap FROM bid)
        ) WHERE {CLOSED} GROUP BY bidder, n""",
    ),
    step(
        "STREAM q12 WITH (idle_timeout = '1s')",
        """SELECT bidder, window_start AS start, COUNT(*) AS bids FROM bid
        GROUP BY bidder, TUMBLE(_timestamp, INTERVAL '1' SECOND)""",
        """SELECT bidder, date_trunc('second', stored) AS start, COUNT(*) AS bids
        FROM bid JOIN arrivals USING (id) GROUP BY 1, 2""",
    ),
    step("STREAM q13", "SELECT b.id, p.city FROM bid b JOIN people p ON MOD(b.auction, 10) = p.id"),
    step(
        "STREAM q14",
        """SELECT id, 0.908 * price AS euros, LENGTH(url) - LENGTH(REPLACE(url, 'c', '')) AS cs,
        CASE WHEN EXTRACT(HOUR FROM ts) >= 20 THEN 'evening' ELSE 'night' END AS daytime
        FROM bid WHERE 0.908 * price BETWEEN 1000 AND 5000""",
    ),
    step("TABLE q15", f"SELECT ts::date AS day, {STATISTICS} FROM bid GROUP BY 1"),
    step(
        "TABLE q16",
        f"""SELECT channel, ts::date AS day, MAX(substr(ts::text, 12, 5)) AS latest, {STATISTICS}
        FROM bid GROUP BY 1, 2""",
    ),
    step(
        "TABLE q17",
        """SELECT auction, ts::date AS day, COUNT(*) FILTER (WHERE price < 1000) AS cheap,
        COUNT(*), MIN(price), MAX(price), AVG(price), SUM(price) FROM bid GROUP BY 1, 2""",
    ),
    step(
        "TABLE q18",
        """SELECT DISTINCT ON (bidder, auction) bidder, auction, price, ts FROM bid
        ORDER BY bidder, auction, ts DESC, id""",
    ),
    step(
        "STREAM q20",
        """SELECT b.id, b.price, a.item, a.seller FROM bid b JOIN auctions a ON b.auction = a.id
        WHERE a.category = 1""",
    ),
    step(
        "STREAM q21",
        """SELECT id, CASE LOWER(channel) WHEN 'web' THEN '0' WHEN 'app' THEN '1'
        ELSE substring(url FROM '[?&]channel=([^&]*)') END AS code
        FROM bid WHERE url ~ '[?&]channel=' OR LOWER(channel) IN ('web', 'app')""",
    ),
    step(
        "STREAM q22",
        "SELECT id, split_part(url, '/', 4) AS top, split_part(url, '/', 5) AS sub FROM bid",
    ),
]
REFUSED = {
    "q6": """SELECT seller, AVG(price) OVER (PARTITION BY seller ORDER BY id ROWS 9 PRECEDING) AS p
        FROM q4_sales""",
    "q19": """SELECT id, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) <= 10 AS kept
        FROM bid""",
}


def generate_events():
    rng = random.Random(1)
    events = {name: [] for name in COLUMNS}

    def recent(table, count):
        return rng.choice(events[table][-count:])["id"]

    def add(table, time):
        number = len(events[table])
        if table == "person":
            row = {"name": f"person {number}", "city": rng.choice(["Bend", "Boise", "Yuma"])}
            row["state"] = rng.choice(["OR", "ID", "CA", "AZ", "WA"])
        elif table == "auction":
            row = {"item": f"item {number}", "seller": recent("person", 4)}
            expires = time + timedelta(seconds=rng.randint(3, 30))
            row |= {"category": rng.randrange(3), "expires": expires.isoformat()}
        else:
            row = {"auction": recent("auction", 8), "bidder": recent("person", 20)}
            row |= {
                "price": rng.randrange(1, 200) * 37,
                "channel": rng.choice(["Web", "app", "ad"]),
            }
            query = rng.choice(["", f"&channel={rng.randrange(50)}"])
            row["url"] = f"https://example.com/{rng.choice('abc')}/{number % 9}/item?v=1{query}"
        events[table].append({"id": number, **row, "ts": time.isoformat()})

    for number in range(800):
        table = {0: "person", 1: "auction", 13: "auction"}.get(number % 25, "bid")
        add(table, START + timedelta(milliseconds=200 * number))
    for table in [*COLUMNS] * 2:
        add(table, END)
    return events


def publish_events(node, topic, rows):
    """Spreads rows over two partitions, under a JSON Schema that gives them their types."""
    types = {"bigint": {"type": "integer"}, "text": {"type": "string"}}
    types["timestamptz"] = {"type": "string", "format": "date-time"}
    properties = {name: types[kind] for name, kind in map(str.split, COLUMNS[topic].split(","))}
    schema = json.dumps({"type": "object", "properties": properties, "additionalProperties": False})
    subject = f"{topic}-value"
    body = {"schemaType": "JSON", "schema": schema}
    node.call("POST", f"/registry/subjects/{subject}/versions", body)
    node.call("PUT", f"/topics/{topic}", {"partitions": 2, "schema": {"subject": subject}})
    for number in range(2):
        batch = [{"payload": json.dumps(row)} for row in rows[number::2]]
        node.call("POST", f"/topics/{topic}/partitions/{number}/append", {"messages": batch})


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory, postgres):
    folder = tmp_path_factory.mktemp("node")
    with Node(folder, connector_flags(folder, [postgres.address])) as node:
        for table, rows in generate_events().items():
            definition = f"CREATE TABLE {table} ({COLUMNS[table]}, PRIMARY KEY (id))"
            postgres.run(f"{definition}; {insert(table, rows)}")
            publish_events(node, table, rows)
        arrivals = [
            {"id": json.loads(one["payload"])["id"], "stored": one["timestamp"]}
            for one in messages(node, "bid")
        ]
        script = [
            "CREATE TABLE arrivals (id int, stored timestamptz)",
            insert("arrivals", arrivals),
        ]
        script += ["CREATE VIEW people AS TABLE person", "CREATE VIEW auctions AS TABLE auction"]
        postgres.run(";".join(script + [f"CREATE VIEW {job} AS {query}" for job, _, query in JOBS]))
        create(node, "people", "postgres_source", "people", table_config(postgres, "person"))
        run(node, "CREATE TABLE auctions WITH (key = 'id') AS SELECT * FROM auction")
        yield node


@pytest.fixture(scope="module")
def created(node):
    """Creates all jobs as a script would, without waiting for their inputs."""
    return {job: node.request("POST", "/sql", {"sql": statement}) for job, statement, _ in JOBS}


@pytest.mark.parametrize("job", [f"q{n}" for n in range(23) if f"q{n}" not in REFUSED])
def test_answer_equals_that_of_postgres(node, postgres, created, job):
    chain = [name for name in created if name.split("_")[0] == job]
    assert all(created[name][0] == 201 for name in chain), [created[name] for name in chain]
    [expected] = ask_postgres(postgres, [f"TABLE {job}"])
    kinds = {name: "time" if name in ("ts", "start") else "exact" for name in expected[0]}
    statuses = [settle(node, name) for name in chain]

    def compare():
        return difference(kinds, expected, current_rows(node, job, statuses[-1]["kind"] == "table"))

    with contextlib.suppress(TimeoutError):
        wait_for("the last windows to close", lambda: compare() is None)
    assert compare() is None
    assert not any(status["rows_late"] or status["rows_failed"] for status in statuses)


@pytest.mark.usefixtures("created")
@pytest.mark.parametrize("job", REFUSED)
def test_window_function_is_refused_with_a_pointer_to_flink(node, job):
    status, text = node.request("POST", "/sql", {"sql": f"CREATE STREAM {job} AS {REFUSED[job]}"})
    assert status == 422
    assert "flink" in json.loads(text)["hint"].lower()
