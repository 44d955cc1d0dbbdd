# Three nodes and MinIO on one machine, for development. The nodes have no authentication, so their
# ports are published only on loopback.
#   docker compose -f deploy/docker/compose.yaml up --build --wait
name: sprawl

x-environment: &environment
  SPRAWL_BIND_ADDR: 0.0.0.0
  # Refuses other host names, under which a web page could reach the published ports.
  SPRAWL_ALLOWED_HOSTS: node-1,node-2,node-3,host.docker.internal
  SPRAWL_CLUSTER_SEEDS: node-1:7946,node-2:7946,node-3:7946
  SPRAWL_CLUSTER_KEY: ${SPRAWL_CLUSTER_KEY:-cluster-key-for-development-only}
  SPRAWL_KAFKA_PORT: "9092"
  SPRAWL_STORAGE_TYPE: s3
  SPRAWL_STORAGE_S3_BUCKET: sprawl
  SPRAWL_STORAGE_SEGMENT_AGE: ${SPRAWL_STORAGE_SEGMENT_AGE:-1m}
  MINIO_ENDPOINT: http://minio:9000
  MINIO_ACCESS_KEY: sprawl
  MINIO_SECRET_KEY: &minio-password ${MINIO_PASSWORD:-password-for-development-only}

x-node: &node
  image: ${SPRAWL_IMAGE:-sprawl:0.3.0}
  # The default image is local; node-1 builds it.
  pull_policy: never
  depends_on: [minio]
  restart: on-failure:5
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536
  healthcheck:
    test: [CMD, sprawlctl, diagnose]
    interval: 10s
    timeout: 20s
    start_period: 60s

services:
  node-1:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    environment:
      <<: *environment
      SPRAWL_NODE_ID: node-1
      SPRAWL_ADVERTISE_ADDR: node-1
      SPRAWL_KAFKA_ADVERTISE_ADDR: 127.0.0.1:9092
    ports: ["127.0.0.1:9070:9070", "127.0.0.1:9092:9092"]
    volumes: ["node-1:/var/lib/sprawl"]

  node-2:
    <<: *node
    environment:
      <<: *environment
      SPRAWL_NODE_ID: node-2
      SPRAWL_ADVERTISE_ADDR: node-2
      SPRAWL_KAFKA_ADVERTISE_ADDR: 127.0.0.1:9192
    ports: ["127.0.0.1:9170:9070", "127.0.0.1:9192:9092"]
    volumes: ["node-2:/var/lib/sprawl"]

  node-3:
    <<: *node
    environment:
      <<: *environment
      SPRAWL_NODE_ID: node-3
      SPRAWL_ADVERTISE_ADDR: node-3
      SPRAWL_KAFKA_ADVERTISE_ADDR: 127.0.0.1:9292
    ports: ["127.0.0.1:9270:9070", "127.0.0.1:9292:9092"]
    volumes: ["node-3:/var/lib/sprawl"]

  minio:
    # MinIO has withdrawn its own images. This fork has the same commands, variables and data format.
    image: ${MINIO_IMAGE:-pgsty/minio:RELEASE.2026-08-04T00-00-00Z}
    # On a single drive, MinIO serves each top-level directory as a bucket.
    entrypoint: [sh, -c, "mkdir -p /data/sprawl && exec minio server /data"]
    restart: on-failure:5
    environment:
      MINIO_ROOT_USER: sprawl
      MINIO_ROOT_PASSWORD: *minio-password
      MINIO_BROWSER: "off"
      MINIO_UPDATE: "off"
    volumes: ["minio:/data"]

volumes:
  node-1:
  node-2:
  node-3:
  minio:
