# Builds the binary, and an image that runs it as an unprivileged user. Run from the root of the repository:
#   docker build -f deploy/docker/Dockerfile -t orchestra .
# To pin the bases, add their digests: --build-arg BASE=debian:trixie-slim@sha256:…
ARG BUILDER=rust:1.100-trixie
ARG BASE=debian:trixie-slim
# `build` compiles the program. `finished` takes the file `orchestra` from the context, as deploy/dist/image.sh does.
ARG PROGRAM=build

FROM ${BUILDER} AS build
RUN apt-get update \
 && apt-get install -y --no-install-recommends clang libclang-dev ccache \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The first build compiles all dependencies. Later builds use the caches.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    --mount=type=cache,target=/ccache \
    CCACHE_DIR=/ccache cargo build --locked --release -p cli \
 && cp target/release/orchestra /orchestra

FROM scratch AS finished
COPY orchestra /orchestra

FROM ${PROGRAM} AS program

FROM ${BASE}
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libstdc++6 openssl \
 && rm -rf /var/lib/apt/lists/* \
 && groupadd --gid 10001 orchestra \
 && useradd --uid 10001 --gid 10001 --shell /usr/sbin/nologin --home-dir /var/lib/orchestra orchestra \
 && install -d -o 10001 -g 10001 /var/lib/orchestra
COPY --chmod=755 deploy/docker/healthcheck.sh /usr/local/bin/orchestra-healthcheck
COPY LICENSE* /usr/share/doc/orchestra/
COPY --from=program /orchestra /usr/local/bin/orchestra
LABEL org.opencontainers.image.title="Orchestra" \
      org.opencontainers.image.description="Runs AI-agent workflows durably." \
      org.opencontainers.image.licenses="Apache-2.0"
# Kubernetes can check `runAsNonRoot` only against a number.
USER 10001:10001
VOLUME /var/lib/orchestra
ENV ORCHESTRA_DATA_DIR=/var/lib/orchestra/data
# HTTP, gRPC, peers.
EXPOSE 7100 7101 7102
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["orchestra-healthcheck"]
# SIGTERM drains the node: it transfers leadership, and finishes or returns its work within node.drain_seconds (300).
STOPSIGNAL SIGTERM
ENTRYPOINT ["orchestra"]
CMD ["node"]
