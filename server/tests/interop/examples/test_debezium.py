import contextlib
import json
from collections import defaultdict
from urllib.request import Request, urlopen

from example import EXAMPLES, WAIT_SECONDS_MAX, Example
from nodes import reserve_port
from postgres_server import PASSWORD, Postgres


def create_connector(example, url):
    def is_healthy():
        with contextlib.suppress(OSError), urlopen(f"{url}/health", timeout=WAIT_SECONDS_MAX):
            return True
        return False

    example.wait_for("the worker", is_healthy)
    body = (EXAMPLES / "debezium/connector.json").read_bytes()
    request = Request(f"{url}/connectors", body, {"Content-Type": "application/json"})
    urlopen(request, timeout=WAIT_SECONDS_MAX).close()


def test_each_change_is_captured_once_and_in_order(cluster):
    expected = {0: [("r", {"id": 0, "state": "old"})]}

    def send(number):
        sql = f"INSERT INTO orders VALUES ({number}, 'new');"
        expected[number] = [("c", {"id": number, "state": "new"})]
        if number % 2:
            sql += f"UPDATE orders SET state = 'paid' WHERE id = {number}"
            expected[number] += [("u", {"id": number, "state": "paid"})]
        else:
            sql += f"DELETE FROM orders WHERE id = {number}"
            expected[number] += [("d", None), "tombstone"]
        postgres.run(sql)

    with Postgres() as postgres:
        postgres.run("CREATE TABLE orders (id int PRIMARY KEY, state text)")
        postgres.run("INSERT INTO orders VALUES (0, 'old')")
        # The JDBC driver needs ISO dates, which the test server does not have.
        postgres.run("ALTER DATABASE shop SET datestyle = 'ISO'")
        variables = {
            "REST_PORT": str(reserve_port()),
            "PGHOST": "127.0.0.1",
            "PGPORT": str(postgres.port),
            "PGPASSWORD": PASSWORD,
        }
        with Example("debezium", cluster, "shop.public.orders", variables=variables) as example:
            create_connector(example, f"http://127.0.0.1:{variables['REST_PORT']}")
            example.wait_for_output(1)
            example.feed_and_kill_leader(send)
            example.wait_for_output(sum(map(len, expected.values())))

    changes = defaultdict(list)
    for record in example.output():
        event = record.value() and json.loads(record.value())
        change = "tombstone" if event is None else (event["op"], event["after"])
        changes[json.loads(record.key())["id"]].append(change)
    assert changes == expected
