"""The edge cases of types, operators and functions, compared with PostgreSQL as text."""

import json

import pytest
from connector_calls import connector_flags, create, table_config
from nodes import Node, wait_for
from postgres_server import Postgres
from sql_jobs import messages, publish, run, settle
from test_sql_differential import DATABASE

TABLE = r"""
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TABLE t (id int PRIMARY KEY, big bigint, price numeric(10,2), r real, f float8, nan float8,
    s text, code char(4), ok bool, day date, ts timestamptz, wall timestamp, never timestamptz,
    span interval, clock time, u uuid, attrs jsonb, tags text[], ns int[], m mood,
    doc jsonb, ip inet, ip6 inet, net inet);
INSERT INTO t VALUES (2, 9007199254740993, 19.90, 0.1, 2.5, 'NaN', 'Grüße 12_a', 'ab', true,
    '2026-01-31', '2026-10-25 00:30:10.123456Z', '2026-03-29 02:30', 'infinity',
    '1 year -2 days 03:04:05.5', '10:00', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11',
    '{"vip": true, "n": 1.10, "o": {"a": [1, 2]}}', '{a,"b,\"c",NULL}', '{3,4}', 'glad',
    '{"s": "a", "z": null, "l": [1], "five": "5"}', '10.0.0.1', '::1', '10.0.0.1/8');
CREATE FUNCTION attempt(expression text) RETURNS text LANGUAGE plpgsql SET timezone = 'UTC'
SET datestyle = 'ISO' SET intervalstyle = 'postgres' SET extra_float_digits = 1 AS $$
DECLARE found text;
BEGIN
    EXECUTE format('SELECT CAST((%s) AS text) FROM t', expression) INTO found;
    RETURN found;
EXCEPTION WHEN OTHERS THEN RETURN 'error';
END $$"""

# These need no column types.
UNTYPED = r"""
price * 100; price * 1.0; price - price; price / 3; 1 / price; price % 0.7; -price; big / 7.0
0.1 + 0.2; 0 / price; 0.00001 / 30000; 100000000 / 0.3; id / 0; price % 0; big * big; 1e3
price::bigint; (-0.5)::int; big::int; price::numeric(3,1); price::numeric(2,1); '1.5'::int
round(price, 5); round(price, -1); round(0.04, -3); ceil(-0.5); floor(-0.001); trunc(price, 1)
sqrt(price); sqrt(0.0002); sqrt(-price); power(price, 3); power(price, -2); power(id, 10); ln(0)
id = '2'; '2' = ID; T.id IN ('1', '2'); id = 'x'; s = 5; ok = 1; ok = 'yes'; id + '3'
nullif(id, '2'); CASE id WHEN '2' THEN 1 END; greatest(price, 3); sum(price); avg(price); avg(id)
ts < '2026-10-25 12:00:00'; ts = '2026-10-25 02:30:10.123456+02'; day - DATE '2026-01-01'
ts > '2026-10-25 01:00 Europe/Berlin'; ts - TIMESTAMP '2026-11-01'; day + INTERVAL '1 month'
ts AT TIME ZONE 'Asia/Kolkata'; ts AT TIME ZONE 'Mars/Base'; ts AT TIME ZONE INTERVAL '-02:00'
date_trunc('day', ts, 'Europe/Berlin'); date_trunc('hour', ts, 'Europe/Berlin'); ts::date
date_trunc('week', ts); extract(second FROM ts); extract(milliseconds FROM ts); date(ts)
extract(epoch FROM ts); extract(isoyear FROM DATE '2027-01-01'); ts::timestamptz(3)
to_timestamp(price); TIMESTAMP '2026-10-25 02:30' AT TIME ZONE 'Europe/Berlin'; DATE '2026-02-30'
INTERVAL '1.5 months'; INTERVAL 'P1Y2M3DT4H5M'; INTERVAL '1 day ago'; INTERVAL '36 hours' / 7
INTERVAL '1 day' = INTERVAL '24 hours'; DATE '9999-12-31' - 1; TIMESTAMP '1969-12-31 23:59:59.5'
TIMESTAMPTZ '2026-01-01 01:30+02'; to_char(ts, 'YYYY-MM-DD HH24:MI:SS.MS'); date_part('dow', day) / 7
upper(s); substr(s, -1, 4); substr(s, 2, -1); s::varchar(3); concat(ok, price); s || ok
s LIKE '%\_a'; s LIKE '%\_a' ESCAPE ''; attrs ->> 'vip' = 'true'; attrs ->> 'n'; attrs ->> 'o'
attrs -> 'o' = '{"a":[1,2.0]}'; attrs ->> 'n' < '02'; s ~ '^\w+ \d{2}'; s ~* 'GRÜ'; s !~ '[]x[]'
s ~ '('; s ~ '\m12'; 'a{' ~ 'a{'; regexp_like(s, '^[[:alpha:]]+\y', 'i'); substring(s FROM '(\d)_')
regexp_substr('abcd', 'a|ab|abc'); regexp_substr('<a><b>', '<.+?>'); regexp_substr(s, 'x')
regexp_replace(s, '(\d)(\d)', '\2\1\&\\'); regexp_replace(s, 'ü*', '-', 'g')
regexp_replace('aab', '^a', '', 'g'); (regexp_match(s, '(\w+) (x)?(\d+)'))[3]
(regexp_split_to_array(s, '\s*'))[6]; cardinality(regexp_split_to_array(',a,', ','))
"""
TYPED = r"""
id * 2147483647; sum(big) / 2; sum(id) / 3; coalesce(id, price) / 3; r = 0.1; r = '0.1'; r + r
r * 2; r::numeric; f::int; round(f); f * 1e15; f / 1e5; f * 2; (f / 3)::numeric; nan; nan > f
code = 'ab'; code || '|'; length(code); code LIKE 'ab'; day + 1; day < ts; day - '2026-01-01'
date_trunc('month', day); extract(hour FROM day); wall; wall AT TIME ZONE 'Europe/Berlin'; max(ts)
ts + '1 day'; never; never > ts; span; -span; span * 1.7; ts - span; extract(epoch FROM span)
avg(span); span > '11 months'; clock = '10:00'; ts::time; m = 'glad'; missing; "ID"; day = 5
u = 'A0EEBC999C0B4EF8BB6D6BB9BD380A11'; tags[2]; tags[3]; ns[1] + ns[2]; ns[0]; cardinality(tags)
day + INTERVAL '90 minutes' != TIMESTAMP '2026-01-31 01:30+02'
wall - TIMESTAMP '2026-03-29 01:00-05'; ts - TIMESTAMP '2026-10-25 01:00+02'
TIMESTAMP '2026-01-01 01:00+02'; date_trunc('day', '2026-01-01 01:00+02'::timestamp)
max(TIMESTAMP '2026-01-01 01:00+02'); to_timestamp(id) < TIMESTAMP '1970-01-01 01:00+02'
ts AT TIME ZONE 'UTC' < TIMESTAMP '2026-10-25 01:00+02' + INTERVAL '1 minute'
m > 'sad'; m > 'other'; m BETWEEN 'sad' AND 'glad'; least(m, 'sad'); max(m); min(m) <= 'sad'; m > s
ip; ip6; net; 'at ' || ip; concat(ip); doc -> 's'; doc -> 'z'; doc -> 'x'; count(doc -> 'z')
doc -> 'z' IS NULL; doc -> 'x' IS NOT NULL; doc -> 'z' = 'null'; '"a"'::jsonb = doc -> 's'
doc -> 's' IN ('"b"', '"a"'); coalesce(doc -> 'x', '5'); coalesce(doc -> 'z', '[7]') ->> 0
((doc -> 'l') || (doc -> 's')) ->> 1; doc -> 'five' = '5'; doc -> 'five' <> '5'::jsonb
doc -> 'z' <> '5'; doc -> 'x' = '5'; attrs -> 'n' IN ('"a"', '1.1'); doc -> 'l' = '[1.0]'
attrs -> 'vip' = 'true'; doc -> 's' = '{}'; doc <> '5'
"""


def split(text):
    return text.strip().replace("\n", "; ").split("; ")


def answer(node, topic, expression):
    sql = f"SELECT CAST(({expression}) AS text) AS v FROM {topic} t"
    status, text = node.request("POST", "/sql", {"sql": sql})
    body = json.loads(text)
    assert status in (200, 422), body
    return "error" if status != 200 or body["skipped"] else body["rows"][0]["v"]


def check_enum_order(node, pg):
    def moods():
        return [row["m"] for row in run(node, "SELECT m FROM moods ORDER BY m")["rows"]]

    pg.run("INSERT INTO t (id, m) VALUES (3, 'sad')")
    run(node, "CREATE TABLE moods AS SELECT m, COUNT(*) AS n FROM typed GROUP BY m")
    wait_for("the order of the enum", lambda: moods() == ["sad", "glad"])
    run(node, "CREATE TABLE best AS SELECT MAX(m) AS m FROM moods")
    wait_for("the last label", lambda: run(node, "SELECT m FROM best")["rows"] == [{"m": "glad"}])
    assert "stale" not in node.get("/tables/best/rows")
    pg.run("ALTER TYPE mood ADD VALUE 'merry'; DELETE FROM t WHERE id = 3")
    wait_for("the notice", lambda: "labels" in node.get("/tables/best/rows").get("stale", ""))
    wait_for("the finding", lambda: "whose labels" in node.request("GET", "/health")[1])


def test_expressions_equal_postgresql(tmp_path):
    with Postgres() as pg, Node(tmp_path, connector_flags(tmp_path, [pg.address])) as node:
        pg.run(DATABASE, user="postgres", database="postgres")
        pg.run(TABLE)
        create(node, "in", "postgres_source", "typed", table_config(pg, "t"))
        [row] = wait_for("the row", lambda: messages(node, "typed"))
        publish(node, "untyped", [row["payload"]])
        wrong = []
        for topic, cases in (("typed", split(UNTYPED) + split(TYPED)), ("untyped", split(UNTYPED))):
            listed = ", ".join(f"$case${case}$case$" for case in cases)
            expected = pg.rows(f"SELECT e, attempt(e) AS v FROM unnest(ARRAY[{listed}]) e")
            found = [(one["e"], one["v"], answer(node, topic, one["e"])) for one in expected]
            wrong += [f"{topic}: {one}" for one in found if one[1] != one[2]]
        assert not wrong, "\n".join(wrong)
        for unsupported in ("ip > net", r"s ~ '(a)\1'", "lpad('', 999999) ~ ' {200}x'"):
            assert answer(node, "typed", unsupported) == "error"
        check_enum_order(node, pg)
        run(node, "CREATE TABLE total AS SELECT SUM(price) FROM typed")
        pg.run("ALTER TABLE t RENAME price TO cost; UPDATE t SET cost = 1")
        wait_for("advice", lambda: 'no column "price"' in str(node.get("/jobs/total")["advice"]))
        assert "stale" not in node.get("/tables/total/rows")
        node.call("POST", "/connectors/in/pause")
        assert "the source connector 'in' is paused" in node.get("/tables/total/rows")["stale"]
        assert "'in' is paused" in run(node, "SELECT id FROM typed")["stale"]
        assert node.request("DELETE", "/connectors/in")[0] in (200, 204)
        for topic in ("typed", "total"):
            assert "no longer writes it" in run(node, f"SELECT * FROM {topic}")["stale"]


@pytest.mark.parametrize("columns", ["", "(code TEXT)"])
def test_lookup_finds_text_keys_that_look_like_other_values(node, name, columns):
    codes = ["0999", "1001", "12.50", "true"]
    publish(node, name, [{"code": code} for code in codes])
    run(node, f"CREATE TABLE {name}_n AS SELECT code, COUNT(*) FROM {name} {columns} GROUP BY 1")
    settle(node, f"{name}_n")

    def found(query):
        return [row["code"] for row in node.get(f"/tables/{name}_n/rows?{query}")["rows"]]

    for code in codes:
        assert found(f"key={code}") == found(f"key=%22{code}%22") == [code]
    assert found("from=1001") == codes[1:]
    assert found("to=1001") == codes[:2]


def test_declared_types_pass_through_jobs(node, name):
    times = ["2026-01-01T10:00:00.000001Z", "2026-01-01T11:00:00.000001+01:00", "soon"]
    publish(node, name, [{"at": at, "price": price} for price, at in enumerate(times, 1)])
    source = f"{name} (at TIMESTAMPTZ, price DECIMAL(10,2))"
    run(node, f"CREATE STREAM {name}_all AS SELECT * FROM {source}")
    select = f"SELECT at, SUM(PRICE) AS total FROM {name}_all GROUP BY at"
    run(node, f"CREATE TABLE {name}_sum AS {select}")
    settle(node, f"{name}_all")
    assert settle(node, f"{name}_sum")["rows_failed"] == 1
    rows = node.get(f"/tables/{name}_sum/rows?key={times[0]}")["rows"]
    assert rows == [{"at": times[0], "total": 3}]
    select = f"SELECT total::text AS text FROM {name}_sum WHERE at = '{times[1]}'"
    assert run(node, select)["rows"] == [{"text": "3.00"}]
    status, refusal = node.request("POST", "/sql", {"sql": f"SELECT prize FROM {name}_all"})
    assert (status, json.loads(refusal)["hint"]) == (422, 'did you mean "price"?')


@pytest.mark.parametrize(
    ("condition", "pairs"),
    [
        ("b.at > a.at AND b.at <= a.at + INTERVAL '1 second'", 1),
        ("b.day BETWEEN a.day + 1 AND a.day + 2", 3),
        ("b.day - a.day BETWEEN 2 AND 5", 1),
    ],
)
def test_join_bounds_count_microseconds_and_days(node, name, condition, pairs):
    times = enumerate([0.001, 0.002, 1000.003], 1)
    publish(node, name, [{"k": 1, "at": at, "day": f"2026-01-0{day}"} for day, at in times])
    columns = "(k INT, at TIMESTAMPTZ, day DATE)"
    sides = f"{name} a {columns} JOIN {name} b {columns}"
    found = run(node, f"SELECT COUNT(*) AS n FROM {sides} ON a.k = b.k AND {condition}")
    assert (found["rows"], found["skipped"]) == ([{"n": pairs}], 0)


def test_null_and_its_text_have_different_message_keys(node, name):
    publish(node, name, [{"k": key} for key in (None, "null", '"null"')])
    run(node, f"CREATE TABLE {name}_n AS SELECT k, COUNT(*) FROM {name} GROUP BY k")
    settle(node, f"{name}_n")
    assert {one["key"] for one in messages(node, f"{name}_n")} == {"null", '"null"', '""null""'}


def test_members_and_times_count_as_numbers_where_postgresql_has_no_operator(node, name):
    publish(node, name, [{"a": {"n": 2, "vip": True}, "ts": 5000}])
    conditions = """
a ->> 'n' > 1; a ->> 'vip' = TRUE; SUM(a ->> 'n') = 2; LEFT('abc', a ->> 'n') = 'ab'
SUM(CASE WHEN a ->> 'vip' THEN a ->> 'n' END) = 2; COALESCE(a ->> 'n', 0) * 2 = 4
_timestamp / 1000 * 1000 + _timestamp % 1000 = _timestamp; _timestamp - ts > 1000
FORMAT_TIMESTAMP(_timestamp - ts) LIKE '2%'; ts + INTERVAL '1' SECOND = 6000; ts < '1971-01-01'
ts = TIMESTAMP '1970-01-01 01:00:05+01:00'
"""
    assert [one for one in split(conditions) if answer(node, name, one) != "true"] == []


def test_untyped_keys_are_equal_as_jsonb(node, name):
    keys = ['{"a": 1, "b": [2.0]}', '{"b":[2],"a":1}', '{"a":"1","b":[2]}', "2", "2.0", '"2"']
    publish(node, name, [f'{{"k": {key}, "ts": 1}}' for key in keys])
    groups = f"SELECT k, COUNT(*) AS n FROM {name} GROUP BY k"
    run(node, f"CREATE TABLE {name}_n AS {groups}")
    settle(node, f"{name}_n")
    for sql in (groups, f"SELECT n FROM {name}_n"):
        assert sorted(row["n"] for row in run(node, sql)["rows"]) == [1, 1, 2, 2]
    assert answer(node, name, "COUNT(DISTINCT k)") == "4"
    assert len(run(node, f"SELECT DISTINCT k FROM {name}")["rows"]) == 4
    join = f"{name} a JOIN {name} b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + 1"
    pairs = run(node, f"SELECT COUNT(*) AS n FROM {join}")
    assert (pairs["rows"], pairs["skipped"]) == ([{"n": 10}], 1)


def test_comparison_fails_where_keys_and_sorting_would_disagree(node, name):
    times = {"utc": "01:00:00Z", "same": "02:00:00+01:00", "later": "01:00:00.5Z"}
    row = {field: f"1970-01-01T{time}" for field, time in times.items()}
    publish(node, name, [row | {"ms": 3_600_000, "n": 2, "s": "2", "day": "1970-01-02"}])
    for test in split("n = s; utc = same; utc = ms; utc < later"):
        assert answer(node, name, test) == "error", test
    for test in split("utc <> later; utc < day; utc::timestamptz = same; ms < later"):
        assert answer(node, name, test) == "true", test
    bounds = "b.later BETWEEN a.utc AND a.utc + INTERVAL '1 second'"
    found = run(node, f"SELECT a.n FROM {name} a JOIN {name} b ON a.n = b.n AND {bounds}")
    assert found["rows"] == [{"n": 2}]


@pytest.mark.parametrize("tasks", [1, 3])
def test_keys_that_print_alike_stay_apart(node, name, tasks):
    def check(rows, expected):
        def is_compacted_to_expected():
            newest = {one["key"]: one["payload"] for one in messages(node, f"{name}_n")}
            return {key: json.loads(row)["k"] for key, row in newest.items() if row} == expected

        publish(node, name, [{"k": key, "n": n} for key, n in rows])
        wait_for(f"the keys {expected}", is_compacted_to_expected)

    node.create_topic(name)
    select = f"SELECT k FROM {name} GROUP BY k HAVING SUM(n) > 0"
    run(node, f"CREATE TABLE {name}_n WITH (parallelism = {tasks}) AS {select}")
    check([("2", 1), (True, 1)], {"2": "2", "true": True})
    check([(2, 1), ("true", 1)], {"2": 2, "2::text": "2", "true": True, "true::text": "true"})
    check([(2, -1), ("true", -1)], {"2": "2", "true": True})


def test_job_reports_that_an_untyped_key_identifies_its_rows(node, name):
    def is_warned(suffix):
        return "untyped key" in (node.get(f"/jobs/{name}_{suffix}").get("advice") or "")

    publish(node, name, [{"k": 2}, {"k": "2"}])
    node.call("PUT", f"/topics/{name}_c", {"compaction": True})
    untyped, typed = (f"WITH (key = k) AS SELECT {k} AS k FROM {name}" for k in ("k", "k::text"))
    run(node, f"CREATE STREAM {name}_c {untyped}")
    run(node, f"CREATE STREAM {name}_a {untyped}")
    run(node, f"CREATE STREAM {name}_b AS SELECT k FROM {name}_a")
    run(node, f"CREATE TABLE {name}_k WITH (key = k) AS SELECT k FROM {name}_b")
    run(node, f"CREATE TABLE {name}_t AS SELECT k FROM {name}_b")
    wait_for("both rows", lambda: len(node.get(f"/tables/{name}_k/rows")["rows"]) == 2)
    assert [suffix for suffix in "abckt" if is_warned(suffix)] == ["c", "t"]
    run(node, f"CREATE OR REPLACE STREAM {name}_a {typed}")
    assert not is_warned("t")


def test_untyped_values_have_one_order(node, name):
    ordered = [["z"], [9], [10], [False], [1, 1], {"z": 1}, {"b": 1, "aa": 2}, {"b": 2, "aa": 1}]
    times = {"a": "2026-01-01T02:00:00+05:00", "b": "2026-01-01T01:00:00Z"}
    publish(node, name, [times | {"v": value} for value in reversed(ordered)])
    assert [row["v"] for row in run(node, f"SELECT v FROM {name} ORDER BY v")["rows"]] == ordered
    found = run(node, f"SELECT MIN(v) AS low, GREATEST(MIN(v), MAX(v)) AS high FROM {name}")
    assert found["rows"] == [{"low": ordered[0], "high": ordered[-1]}]
    assert answer(node, name, "GREATEST(a, b)") == times["a"]
