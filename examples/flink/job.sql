CREATE TABLE orders (id BIGINT, customer STRING, amount BIGINT, arrival AS PROCTIME()) WITH (
  'connector' = 'kafka',
  'topic' = 'orders',
  'properties.bootstrap.servers' = '${BOOTSTRAP_SERVERS}',
  'properties.group.id' = 'flink-totals',
  'properties.isolation.level' = 'read_committed',
  'scan.startup.mode' = 'earliest-offset',
  'format' = 'avro-confluent',
  'avro-confluent.url' = '${REGISTRY_URL}'
);

CREATE TABLE totals (id BIGINT, customer STRING, total BIGINT) WITH (
  'connector' = 'kafka',
  'topic' = 'totals',
  'properties.bootstrap.servers' = '${BOOTSTRAP_SERVERS}',
  'key.format' = 'raw',
  'key.fields' = 'customer',
  'value.format' = 'avro-confluent',
  'value.avro-confluent.url' = '${REGISTRY_URL}',
  'sink.delivery-guarantee' = 'exactly-once',
  'sink.transactional-id-prefix' = 'flink-totals',
  -- Flink asks for an hour by default, which exceeds the default limit of the broker.
  'properties.transaction.timeout.ms' = '900000'
);

INSERT INTO totals
SELECT id, customer, SUM(amount) OVER (PARTITION BY customer ORDER BY arrival ROWS UNBOUNDED PRECEDING)
FROM orders;
