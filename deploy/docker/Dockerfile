# From the root of the repository:
#   docker build -f deploy/docker/Dockerfile -t sprawl:0.3.0 \
#     --build-arg SPRAWL_COMMIT="$(git rev-parse --short HEAD)" .

# The runtime image must have the C and C++ libraries of the build image, or newer ones.
ARG BUILD_IMAGE=rust:1.100-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The commit that --version shows. The context has no Git history.
ARG SPRAWL_COMMIT
RUN --mount=type=cache,id=sprawl-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=sprawl-target,target=/src/target,sharing=locked \
    cargo build --release --locked -p sprawl-server \
    && install -D --strip -t /out target/release/sprawl target/release/sprawlctl

FROM ${RUNTIME_IMAGE}
LABEL org.opencontainers.image.title="Sprawl" \
      org.opencontainers.image.description="Distributed publish/subscribe broker" \
      org.opencontainers.image.licenses="MIT"
RUN groupadd --gid 10001 sprawl \
    && useradd --uid 10001 --gid 10001 --no-log-init --no-create-home \
        --home-dir /var/lib/sprawl --shell /usr/sbin/nologin sprawl \
    && install -d -o 10001 -g 10001 -m 0700 /var/lib/sprawl
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/sprawl /out/sprawlctl /usr/local/bin/
COPY LICENSE /usr/share/doc/sprawl/copyright

# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
WORKDIR /var/lib/sprawl
ENV SPRAWL_DATA_DIR=/var/lib/sprawl
VOLUME /var/lib/sprawl
EXPOSE 7946/tcp 7946/udp 1883 9070 9071 9090 9092
ENTRYPOINT ["/usr/local/bin/sprawl"]
