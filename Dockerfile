# Builds the image convene, which has only one static binary, for amd64 and arm64:
#
#     docker buildx build --platform linux/amd64,linux/arm64 -t REGISTRY/convene:0.1.0 --push .
#
# With --target consul, the result is Consul's own image with convene added, for HashiCorp's Helm chart:
#
#     docker build --target consul --build-arg CONSUL=hashicorp/consul:1.22.6 -t REGISTRY/consul-convene:1.22.6 .

ARG CONSUL=hashicorp/consul:1.22.6

FROM rust:1.95-slim-bookworm AS build
# cargo-auditable writes the list of dependencies into the binary, for the SBOM and for vulnerability scanners.
RUN cargo install --locked cargo-auditable
WORKDIR /build
COPY . .
# The two caches keep the compiled dependencies for the next build. `touch` makes cargo compile our own crates each time. Without it, cargo
# could keep an old build, since the copied files can be older than the cached build.
# The builds for two platforms take turns, since cargo's own lock is outside of these caches.
# The flags after the first save 1.2 MB: frame pointers shorten the tables for unwinding. Only Rust's linker for amd64 merges equal functions.
RUN --mount=type=cache,sharing=locked,target=/usr/local/cargo/registry --mount=type=cache,sharing=locked,target=/build/target \
    target=$(rustc -vV | sed -n 's/^host: //p') && touch src/lib.rs src/main.rs crates/*/src/lib.rs && \
    flags="-C target-feature=+crt-static -C force-frame-pointers=yes" && \
    case $target in x86_64-*) flags="$flags -C link-arg=-Wl,--icf=all,-z,pack-relative-relocs" ;; esac && \
    RUSTFLAGS="$flags" cargo auditable build --release --locked --bin convene --target "$target" && \
    mkdir -p /consul/usr/local/bin && cp "target/$target/release/convene" /convene && cp /convene /consul/usr/local/bin/ && \
    ln -s convene /consul/usr/local/bin/docker-entrypoint.sh

FROM ${CONSUL} AS original

FROM original AS consul
COPY --from=original /usr/local/bin/docker-entrypoint.sh /usr/local/libexec/docker-entrypoint.sh
# Copy the whole directory. If COPY got a single symbolic link, it would copy the file behind the link instead.
COPY --from=build /consul/ /

FROM scratch AS convene
LABEL org.opencontainers.image.title="convene" \
      org.opencontainers.image.description="Starts and stops Consul servers on Kubernetes without losing their quorum" \
      org.opencontainers.image.version="0.1.0" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY LICENSE /LICENSE
COPY --from=build /convene /convene
# The user and group of Consul's own image. They are numbers, since Kubernetes cannot check runAsNonRoot for a name.
USER 100:1000
ENTRYPOINT ["/convene"]
