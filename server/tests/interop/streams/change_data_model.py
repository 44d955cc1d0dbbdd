"""A random application on PostgreSQL: its schema, its transactions and its migrations."""

import itertools
import random
from typing import Any

# Runs once per server. A random statement may break a constraint, and then has no effect.
SERVER_SETUP = """CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions;
    DO $$ BEGIN CREATE COLLATION public.natural_order (provider = icu, locale = 'en-u-kn');
    EXCEPTION WHEN feature_not_supported THEN CREATE COLLATION public.natural_order FROM "POSIX";
    END $$;
    DO $$ BEGIN CREATE COLLATION public.any_case
        (provider = icu, locale = '@colStrength=secondary', deterministic = false);
    EXCEPTION WHEN feature_not_supported THEN CREATE COLLATION public.any_case FROM "POSIX";
    END $$;
    CREATE FUNCTION public.attempt(statement text) RETURNS void LANGUAGE plpgsql AS $$
    BEGIN EXECUTE statement; EXCEPTION WHEN integrity_constraint_violation THEN NULL; END $$"""
SECRET = "personal-data"
CUSTOMERS = 12
ORDERS = 30
KEY_FILTER = "id % 5 <> 0"
# It needs REPLICA IDENTITY FULL, which the partitions that a migration adds do not have.
VALUE_FILTER = "product <> 3"
MIXED_CASE = "(ARRAY['a', 'B', 'é', 'Z '])[n % 4 + 1] || n"
# The types of a customer's key, each with the key of customer number n.
KEY_TYPES = [
    ("int", "n"),
    ("numeric(8, 2)", "n / 4.0"),
    ("uuid", "md5(n::text)::uuid"),
    ("timestamptz", "to_timestamp(n * 86400.5)"),
    ("extensions.citext", MIXED_CASE),
    ('text COLLATE "C"', MIXED_CASE),
    ("text COLLATE public.natural_order", MIXED_CASE),
]
ANY_CASE = "(ARRAY['ann', 'Ann', 'ANN'])[{spelling} + 1] || {n}"
# The types whose equal keys may differ in their text, each with three spellings of key number n.
SPELLED_KEY_TYPES = [
    ("extensions.citext", ANY_CASE),
    ("text COLLATE public.any_case", ANY_CASE),
    ("numeric", "round({n}::numeric, {spelling})"),
]
ACCOUNTS = 8
# Queries that both systems understand, each with the key and the other columns of its result.
QUERIES = [
    (
        (
            "SELECT region, product, sum(amount) AS total, count(*) AS n FROM {orders} "
            "GROUP BY product, region"
        ),
        ["region", "product"],
        ["total", "n"],
    ),
    (
        "SELECT id, region, amount * 2 AS twice FROM {orders} WHERE amount > 40",
        ["id", "region"],
        ["twice"],
    ),
    (
        (
            "SELECT product, min(amount) AS low, max(amount) AS high FROM {orders} "
            "GROUP BY product HAVING count(*) > 2"
        ),
        ["product"],
        ["low", "high"],
    ),
    (
        (
            "SELECT c.score, o.region, sum(o.amount) AS total FROM {orders} o "
            "JOIN {customers} c ON o.customer = c.id GROUP BY c.score, o.region"
        ),
        ["score", "region"],
        ["total"],
    ),
]


class Application:
    """Generates SQL for the current schema. The seed and the server's version decide all of it."""

    def __init__(self, seed: int, version: int) -> None:
        self.random = random.Random(seed)
        self.serial = itertools.count(1)
        self.key_type, self.key_of_number = self.random.choice(KEY_TYPES)
        self.account_type, self.account_key = self.random.choice(SPELLED_KEY_TYPES)
        self.layout = self.random.choice(["plain", "partitioned", "inherited"])
        self.query, self.result_key, self.result_values = self.random.choice(QUERIES)
        self.hides_secret = self.chance(0.4) and version >= 15
        order_filter = self.random.choice([None, None, KEY_FILTER, VALUE_FILTER, VALUE_FILTER])
        self.order_filter = order_filter if version >= 15 else None
        self.has_visits = self.chance(0.5)
        self.has_clicks = self.chance(0.3)
        self.labels = ["new", "a, b"]
        self.added: dict[str, list[str]] = {
            "customers": [],
            "orders": [],
            "outbox": [],
            "visits": [],
        }
        self.is_spare_attached = False
        self.has_north = False
        # The ids of the committed events of the outbox.
        self.events: list[int] = []

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def shuffled(self, columns: list[str]) -> str:
        return ", ".join(self.random.sample(columns, len(columns)))

    def schema(self) -> str:
        order = f"id int, region int, customer {self.key_type}, product int, amount int"
        key = f"PRIMARY KEY ({self.shuffled(['id', 'region'])})"
        parent = "FOREIGN KEY (customer) REFERENCES customers ON UPDATE CASCADE ON DELETE CASCADE"
        layout = {
            "plain": "",
            "partitioned": f"""PARTITION BY LIST (region);
                CREATE TABLE spare (amount int, product int, customer {self.key_type},
                    region int NOT NULL, id int NOT NULL);
                CREATE TABLE east PARTITION OF orders FOR VALUES IN (0);
                CREATE TABLE west PARTITION OF orders FOR VALUES IN (1, 2)""",
            "inherited": f"; CREATE TABLE archive ({key}) INHERITS (orders)",
        }[self.layout]
        if self.order_filter == VALUE_FILTER:
            for table in ["east", "west"] if self.layout == "partitioned" else ["orders"]:
                layout += f"; ALTER TABLE {table} REPLICA IDENTITY FULL"
        identity = "FULL" if self.chance(0.3) and not self.hides_secret else "DEFAULT"
        unique = self.random.choice(["", "UNIQUE", "UNIQUE DEFERRABLE"])
        reference = ", FOREIGN KEY (customer) REFERENCES customers_copy" * self.chance(0.4)
        result = ", ".join(f"{name} bigint" for name in self.result_key + self.result_values)
        return f"""CREATE TYPE tier AS ENUM ('new', 'a, b');
            CREATE FUNCTION key_of(n int) RETURNS {self.key_type.split(" COLLATE")[0]}
                LANGUAGE sql AS $$SELECT {self.key_of_number}$$;
            CREATE TABLE customers (id {self.key_type} PRIMARY KEY, email text UNIQUE, score int,
                tier tier, tags tier[], note text, secret text DEFAULT '{SECRET}');
            ALTER TABLE customers ALTER note SET STORAGE EXTERNAL, REPLICA IDENTITY {identity};
            CREATE TABLE orders ({order}, {key}, {parent}) {layout};
            CREATE TABLE outbox (id int PRIMARY KEY);
            CREATE TABLE visits (page int, tier tier, detail json);
            ALTER TABLE visits REPLICA IDENTITY FULL;
            CREATE TABLE clicks (page int);
            CREATE TABLE accounts (id {self.account_type} PRIMARY KEY, n int, balance int);
            INSERT INTO accounts SELECT {self.account_key.format(n="n", spelling=0)}, n, 0
                FROM generate_series(1, {ACCOUNTS}) n;
            CREATE TABLE customers_copy (id {self.key_type} PRIMARY KEY, email text {unique},
                score int, tier text, note text);
            CREATE TABLE orders_copy ({order},
                PRIMARY KEY ({self.shuffled(["id", "region"])}) {reference});
            CREATE TABLE result ({result}, PRIMARY KEY ({self.shuffled(self.result_key)}));
            INSERT INTO customers SELECT key_of(n), 'mail' || n, n % 3, 'new', '{{new}}',
                repeat('x', n % 2 * 3000) FROM generate_series(1, {CUSTOMERS}) n;
            INSERT INTO orders SELECT n / 2, n % 3, key_of(n % {CUSTOMERS} + 1), n % 4, n * 3
                FROM generate_series(1, {ORDERS}) n;
            INSERT INTO visits VALUES (1), (1), (2); INSERT INTO clicks VALUES (1), (1);"""

    def remote_schema(self) -> str:
        """Returns the tables of another server, to which sinks copy two of the application's."""
        return f"""CREATE TABLE accounts (id {self.account_type} PRIMARY KEY, n int, balance int);
            CREATE TABLE clicks (sprawl_row_id text, page int);"""

    def tables(self) -> list[dict[str, Any]]:
        """Returns the option `tables` of the source."""
        customers: dict[str, Any] = {"table": "customers"}
        if self.hides_secret:
            customers["exclude_columns"] = ["secret"]
        orders = {"table": "orders"}
        if self.order_filter:
            orders["where"] = self.order_filter
        tables = [{"table": "outbox"}, customers, orders, {"table": "accounts"}]
        if self.layout == "inherited":
            tables.append({"table": "archive"})
        if self.has_visits:
            tables.append({"table": "visits", "full_row": True})
        return tables

    def count_unpublished_partitions(self) -> int:
        """Returns the number of added partitions that the source had to publish itself."""
        if self.order_filter != VALUE_FILTER:
            return 0
        return self.has_north + self.is_spare_attached

    def rows_of(self, table: str) -> str:
        """Returns a subquery for the rows that a table's topic must have."""
        only = "ONLY" if self.layout == "inherited" else ""
        condition = self.order_filter if table == "orders" else None
        return f"(SELECT * FROM {only} {table} WHERE {condition or 'true'})"

    def transaction(self) -> str:
        event = next(self.serial)
        commits = self.chance(0.9)
        steps = [f"SELECT attempt($${self.write()}$$)" for _ in range(self.random.randint(1, 4))]
        if commits and self.chance(0.25):
            steps += [self.migration(), f"SELECT attempt($${self.write()}$$)"]
        steps.append(f"SELECT attempt($${self.write_account()}$$)")
        steps.append(f"INSERT INTO clicks VALUES ({event})")
        steps.append(f"INSERT INTO outbox VALUES ({event})")
        if self.chance(0.7):
            steps.append(f"DELETE FROM outbox WHERE id = {event}")
        if commits:
            self.events.append(event)
        return f"BEGIN; {'; '.join(steps)}; {'COMMIT' if commits else 'ROLLBACK'};"

    def write_account(self) -> str:
        number = self.random.randrange
        account = number(ACCOUNTS)
        new_key = self.account_key.format(n=account, spelling=number(3))
        respelled = self.account_key.format(n="n", spelling=number(3))
        writes = [
            f"INSERT INTO accounts VALUES ({new_key}, {account}, {number(100)})",
            f"UPDATE accounts SET id = {respelled} WHERE n % 2 = {number(2)}",
            f"UPDATE accounts SET balance = {number(100)} WHERE n % 3 = {number(3)}",
            f"DELETE FROM accounts WHERE n = {account}",
        ]
        return self.random.choice(writes)

    def write(self) -> str:
        number = self.random.randrange
        customer = f"key_of({number(CUSTOMERS + 4)})"
        email = f"'mail{number(CUSTOMERS * 2)}'"
        label = f"'{self.random.choice(self.labels)}'::tier"
        order = f"({number(ORDERS)}, {number(5)}, {customer}, {number(4)}, {number(100)})"
        some_orders = f"WHERE id % 7 = {number(7)}"
        one_visit = f"WHERE ctid = (SELECT min(ctid) FROM visits WHERE page = {number(3)})"
        writes = [
            f"INSERT INTO customers VALUES ({customer}, {email}, {number(3)}, {label})",
            f"UPDATE customers SET email = {email} WHERE id = {customer}",
            f"UPDATE customers SET score = {number(3)}, tier = {label} WHERE id = {customer}",
            f"UPDATE customers SET tags = ARRAY[{label}, NULL] WHERE id = {customer}",
            f"UPDATE customers SET note = repeat('{number(9)}', 4000) WHERE id = {customer}",
            f"UPDATE customers SET id = key_of({number(CUSTOMERS * 2)}) WHERE id = {customer}",
            f"DELETE FROM customers WHERE id = {customer}",
            *[f"INSERT INTO orders VALUES {order}"] * 4,
            f"UPDATE orders SET amount = {number(100)}, product = {number(4)} {some_orders}",
            f"UPDATE orders SET region = {number(5)} WHERE id = {number(ORDERS // 2)}",
            f"UPDATE orders SET id = id + {number(9)} {some_orders}",
            f"DELETE FROM orders WHERE id = {number(ORDERS // 2)}",
            f"INSERT INTO visits SELECT {number(3)}, {label}, '[ 1]' FROM generate_series(1, 2)",
            f"UPDATE visits SET page = {number(3)} {one_visit}",
            f"DELETE FROM visits {one_visit}",
            f"INSERT INTO clicks SELECT {number(3)} FROM generate_series(1, 2)",
        ]
        if self.layout == "inherited":
            writes.append(f"INSERT INTO archive VALUES {order}")
        for table, columns in self.added.items():
            writes += [f"UPDATE {table} SET {column} = {number(9)}" for column in columns[-1:]]
        return self.random.choice(writes)

    def migration(self) -> str:
        if self.layout == "partitioned" and self.chance(0.4):
            return self.change_partitions()
        table = self.random.choice(list(self.added))
        columns = self.added[table]
        if self.chance(0.08):
            return f"TRUNCATE {self.random.choice(['orders', 'visits'])}"
        # Few names, so that a column may get that of an earlier one.
        free = [name for name in ("u", "v", "w") if name not in columns]
        if not columns or (free and self.chance(0.3)):
            columns.append(self.random.choice(free))
            return f"ALTER TABLE {table} ADD {columns[-1]} int {'DEFAULT 7' * self.chance(0.5)}"
        column = self.random.choice(columns)
        if self.chance(0.3):
            return f"ALTER TABLE {table} ALTER {column} TYPE bigint USING {column} + 1"
        columns.remove(column)
        if free and self.chance(0.5):
            columns.append(free[0])
            return f"ALTER TABLE {table} RENAME {column} TO {free[0]}"
        return f"ALTER TABLE {table} DROP {column}"

    def change_partitions(self) -> str:
        if not self.has_north and self.chance(0.5):
            self.has_north = True
            return "CREATE TABLE north PARTITION OF orders FOR VALUES IN (4)"
        # A detached table gets no new columns, so it can be attached only while there are none.
        if not self.is_spare_attached and not self.added["orders"]:
            self.is_spare_attached = True
            return "ALTER TABLE orders ATTACH PARTITION spare FOR VALUES IN (3)"
        table, region = ("spare", 3) if self.is_spare_attached else ("east", 0)
        change = self.random.choice([f"TRUNCATE {table}", f"UPDATE {table} SET amount = 50"])
        if self.chance(0.3):
            return change
        return f"""ALTER TABLE orders DETACH PARTITION {table}; {change};
            ALTER TABLE orders ATTACH PARTITION {table} FOR VALUES IN ({region})"""

    def maintenance(self) -> str:
        """Returns a statement that needs a transaction of its own."""
        label = f'label "{next(self.serial)}"'
        if self.chance(0.4):
            self.labels.append(label)
            return f"ALTER TYPE tier ADD VALUE '{label}';"
        if self.chance(0.4):
            old = self.labels.pop(self.random.randrange(len(self.labels)))
            self.labels.append(label)
            return f"ALTER TYPE tier RENAME VALUE '{old}' TO '{label}';"
        command = self.random.choice(["VACUUM FULL", "VACUUM FREEZE", "REINDEX TABLE", "ANALYZE"])
        return f"{command} {self.random.choice(list(self.added))};"

    def work(self) -> str:
        steps = (self.maintenance() if self.chance(0.15) else self.transaction() for _ in range(6))
        return "\n".join(steps)
