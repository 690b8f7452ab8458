# Builds the convene image for amd64 and arm64. It contains only the static binary:
#
#     docker buildx build --platform linux/amd64,linux/arm64 -t REGISTRY/convene:0.1.0 --push .
#
# `--target consul` instead adds convene to the official Consul image, for HashiCorp's Helm chart:
#
#     docker build --target consul --build-arg CONSUL=hashicorp/consul:1.22.6 -t REGISTRY/consul-convene:1.22.6 .

ARG CONSUL=hashicorp/consul:1.22.6

FROM rust:1.95-slim-bookworm AS build
# cargo-auditable embeds the dependency list in the binary, for the SBOM and vulnerability scanners.
RUN cargo install --locked cargo-auditable
WORKDIR /build
COPY . .
# The cache mounts keep the compiled dependencies between builds. They are locked because cargo's
# own lock file is outside them, so builds for two platforms would otherwise race.
# `touch` forces our crates to be rebuilt: copied files can be older than the cached artifacts.
RUN --mount=type=cache,sharing=locked,target=/usr/local/cargo/registry --mount=type=cache,sharing=locked,target=/build/target \
    target=$(rustc -vV | sed -n 's/^host: //p') && touch src/lib.rs src/main.rs crates/*/src/lib.rs && \
    cargo auditable build --config /build/.cargo/static.toml --release --locked --bin convene --target "$target" && \
    mkdir -p /consul/usr/local/bin && cp "target/$target/release/convene" /convene && cp /convene /consul/usr/local/bin/ && \
    ln -s convene /consul/usr/local/bin/docker-entrypoint.sh

FROM ${CONSUL} AS original

FROM original AS consul
COPY --from=original /usr/local/bin/docker-entrypoint.sh /usr/local/libexec/docker-entrypoint.sh
# Copy the whole directory. Given a single symlink, COPY would copy its target instead.
COPY --from=build /consul/ /

FROM scratch AS convene
LABEL org.opencontainers.image.title="convene" \
      org.opencontainers.image.description="Starts and stops Consul servers on Kubernetes without losing their quorum" \
      org.opencontainers.image.version="0.1.0" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY LICENSE /LICENSE
COPY --from=build /convene /convene
# The UID and GID of the official Consul image. Kubernetes cannot verify runAsNonRoot for a name.
USER 100:1000
ENTRYPOINT ["/convene"]
