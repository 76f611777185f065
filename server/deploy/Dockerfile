# The container image of the server. Build it in the root of the repository:
#
#     docker build --file server/deploy/Dockerfile --tag basalt .

FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --profile dist -p basalt-server

# Only the release archive has the simulator, so the image does not depend on these two stages.
FROM build AS build-simulator
RUN cargo build --locked --release -p basalt-sim

FROM scratch AS simulator
COPY --from=build-simulator /source/target/release/basalt-sim /

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /var/lib/basalt basalt \
    && install -d -o basalt -g basalt -m 0700 /var/lib/basalt
COPY --from=build /source/target/dist/basalt /usr/local/bin/basalt

# The peer port stays on loopback until BASALT_LISTEN and BASALT_ADVERTISE are set.
ENV BASALT_DATA_DIR=/var/lib/basalt \
    BASALT_CLUSTER_SECRET_FILE=/var/lib/basalt/cluster.secret \
    BASALT_PG_LISTEN=0.0.0.0:4327 \
    BASALT_HTTP_LISTEN=0.0.0.0:5327
USER 10001:10001
WORKDIR /var/lib/basalt
VOLUME /var/lib/basalt
EXPOSE 3301 4327 5327
# Docker passes the proxy settings of its client to every container.
HEALTHCHECK --start-period=10m \
    CMD ["curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:5327/health/ready"]
ENTRYPOINT ["basalt"]
CMD ["run"]
