"""Changes flow from a table through a topic and SQL jobs into other tables, across restarts."""

import random

import pytest
from connector_calls import connector_flags, create, read, table_config, wait_until
from nodes import Node, running_cluster, wait_for
from postgres_server import Postgres

TABLES = """
    CREATE TABLE orders (id int PRIMARY KEY, customer text, amount int);
    CREATE TABLE large_orders (id int PRIMARY KEY, customer text, cents int);
    CREATE TABLE versions (customer text PRIMARY KEY, n int, total int);
    CREATE TABLE totals (LIKE versions INCLUDING ALL);
    CREATE TABLE history (customer text, amount int);
    CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO history VALUES (NEW.customer, NEW.amount); RETURN NULL; END';
    CREATE TRIGGER record AFTER INSERT OR UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION record();
    INSERT INTO orders SELECT n, 'c' || n % 5, n * 7 FROM generate_series(1, 50) n"""
LARGE = "SELECT id, UPPER(customer) AS customer, amount * 100 AS cents FROM {} WHERE amount > 100"
VERSIONS = "SELECT customer, COUNT(*) AS n, SUM(amount) AS total FROM {} GROUP BY customer"
# For each target table: its job, and the query of PostgreSQL that must give the same rows. The
# second counts every version of every row, so it shows a lost or repeated change.
JOBS = {
    "large_orders": (LARGE.format("orders"), LARGE.format("orders")),
    "versions": (VERSIONS.format("HISTORY(orders)"), VERSIONS.format("history")),
    "totals": (VERSIONS.format("orders"), VERSIONS.format("orders")),
}


@pytest.fixture
def postgres():
    with Postgres() as server:
        server.run(TABLES)
        yield server


def start_pipeline(node, postgres):
    # A topic that the source creates is compacted, and would not keep every version.
    node.create_topic("orders")
    create(node, "orders", "postgres_source", "orders", table_config(postgres, "orders"))
    read(node, "orders", 50)
    for table, (query, _) in JOBS.items():
        node.call("POST", "/sql", {"sql": f"CREATE TABLE {table} AS {query}"})
        create(node, table, "postgres_sink", table, table_config(postgres, table))


def change_orders(postgres, generator, count):
    def statement():
        key = generator.randrange(200)
        amount = generator.randrange(300)
        choices = [
            f"INSERT INTO orders VALUES ({key}, 'c{key % 7}', {amount}) ON CONFLICT DO NOTHING",
            f"UPDATE orders SET amount = {amount} WHERE id BETWEEN {key} AND {key + 5}",
            f"UPDATE orders SET id = (SELECT max(id) + 1 FROM orders) WHERE id = {key}",
            f"DELETE FROM orders WHERE id = {key}",
        ]
        return generator.choices(choices, weights=[5, 3, 1, 1])[0]

    postgres.run(";".join(statement() for _ in range(count)))


def wait_for_equal_tables(node, postgres):
    def is_equal():
        return all(
            postgres.rows(f"TABLE {table} ORDER BY 1") == postgres.rows(f"{query} ORDER BY 1")
            for table, (_, query) in JOBS.items()
        )

    wait_for("the target tables to equal the queries", is_equal, 90)
    for name in ("orders", *JOBS):
        wait_until(node, name, status="running", dead_letters=0)


def is_in_sync(node):
    names = ("orders", *JOBS)
    topics = [*names, *(f"_sys.connectors.{name}" for name in names)]
    topics += [f"_sys.jobs.{name}" for name in JOBS]
    return all(len(one["in_sync"]) == 3 for topic in topics for one in node.partitions(topic))


@pytest.mark.smoke
def test_changes_reach_the_target_across_restarts_of_both_sides(tmp_path, postgres):
    generator = random.Random(1)
    with Node(tmp_path, connector_flags(tmp_path, [postgres.address])) as node:
        start_pipeline(node, postgres)
        change_orders(postgres, generator, 200)
        wait_for_equal_tables(node, postgres)
        change_orders(postgres, generator, 200)
        postgres.stop("immediate")
        postgres.start()
        change_orders(postgres, generator, 200)
        wait_for_equal_tables(node, postgres)
        change_orders(postgres, generator, 200)
        node.kill()
        change_orders(postgres, generator, 200)
        postgres.stop("fast")
        node.start()
        node.wait_until_ready()
        postgres.start()
        wait_for_equal_tables(node, postgres)


@pytest.mark.long
def test_changes_reach_the_target_while_nodes_of_a_cluster_are_killed(tmp_path, postgres):
    generator = random.Random(2)
    flags = connector_flags(tmp_path, [postgres.address])
    with running_cluster([Node(tmp_path, flags, f"node-{n}") for n in (1, 2, 3)]) as nodes:
        start_pipeline(nodes[0], postgres)
        for turn in range(6):
            victim = nodes[turn % 3]
            survivor = nodes[(turn + 1) % 3]
            change_orders(postgres, generator, 1000)
            victim.kill()
            change_orders(postgres, generator, 1000)
            if turn % 2:
                postgres.stop("immediate")
                postgres.start()
            wait_for_equal_tables(survivor, postgres)
            victim.start()
            victim.wait_until_ready()
            wait_for("full ISRs", lambda: is_in_sync(nodes[0]), 90)
