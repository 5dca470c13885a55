# In the root of the repository:
#
#   docker build --file docs/packaging/Dockerfile --tag kvorum:local .

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --profile production --locked --bin kvorum && strip target/production/kvorum

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 kvorum \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/kvorum --shell /usr/sbin/nologin kvorum \
    && install -d -m 700 -o kvorum -g kvorum /var/lib/kvorum
COPY --from=build /src/target/production/kvorum /usr/local/bin/kvorum

# Flags, other variables and a configuration file override these defaults.
# [::] means all IPv4 and IPv6 addresses, also on a host that lacks either.
ENV KVORUM_DEFAULT_DATA=/var/lib/kvorum KVORUM_DEFAULT_LISTEN=[::]:6379 KVORUM_DEFAULT_HTTP_LISTEN=[::]:8379
# Kubernetes can verify `runAsNonRoot` only for a numeric user.
USER 10001:10001
VOLUME /var/lib/kvorum
# Clients, peers, and metrics with health checks.
EXPOSE 6379 7379 8379
HEALTHCHECK --interval=5s --timeout=3s --start-period=5m \
    CMD ["curl", "--fail", "--silent", "--show-error", "--noproxy", "*", "http://127.0.0.1:8379/readyz"]
ENTRYPOINT ["kvorum"]
CMD ["serve"]
