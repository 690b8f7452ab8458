# Builds the convene image for amd64 and arm64, with BuildKit or podman. It contains only the static
# binary and its licenses:
#
#     docker buildx build --platform linux/amd64,linux/arm64 -t REGISTRY/convene:0.1.0 --push .
#
# `--target consul` instead adds convene to the official Consul image, for HashiCorp's Helm chart:
#
#     docker build --target consul --build-arg CONSUL=docker.io/hashicorp/consul:1.22.6 -t REGISTRY/consul-convene:1.22.6 .

ARG CONSUL=docker.io/hashicorp/consul:1.22.6

FROM docker.io/library/rust:1.100-slim-bookworm AS toolchain

# Separates the commit from the source, so that a new commit alone recompiles nothing.
FROM toolchain AS source
WORKDIR /source
COPY . .
# Needed only if the context lacks these files of git: in a worktree, with reftable, or from a URL.
ARG COMMIT
RUN ref=$(sed -n 's/^ref: //p' .git/HEAD 2>/dev/null); \
    { echo "$COMMIT"; cat ".git/${ref:-HEAD}"; grep " $ref\$" .git/packed-refs; } 2>/dev/null | \
      grep -om1 '^[0-9a-f]\{8\}' >/commit; \
    rm -rf .git

FROM toolchain AS build
# cargo-auditable embeds the dependency list in the binary, for the SBOM and vulnerability scanners.
# It does little work, so optimizing it would only lengthen the build.
RUN cargo install --locked --debug cargo-auditable@0.7.8
WORKDIR /build
COPY --from=source /source .
# The cache mounts keep the compiled dependencies between builds. They are locked because cargo's
# own lock file is outside them, so builds for two platforms would otherwise race.
# `touch` forces our crates to be rebuilt: copied files can be older than the cached artifacts.
RUN --mount=type=cache,sharing=locked,target=/usr/local/cargo/registry --mount=type=cache,sharing=locked,target=/build/target \
    target=$(rustc -vV | sed -n 's/^host: //p') && touch build.rs src/lib.rs src/main.rs crates/*/src/lib.rs && \
    cargo auditable build --config /build/.cargo/static.toml --release --locked --bin convene --target "$target" && \
    cp "target/$target/release/convene" /convene
# An image that you distribute must include the dependencies' license notices. They are opt-in,
# because cargo-about takes minutes to compile.
ARG NOTICES=false
RUN mkdir /licenses && cp LICENSE /licenses/ && \
    if [ "$NOTICES" = true ]; then \
      cargo install --locked --features cli cargo-about@0.9.3 && \
      cargo about generate --locked --fail --config .github/notices/about.toml \
        --output-file /licenses/THIRD-PARTY-NOTICES .github/notices/about.hbs; \
    fi
# Writes the commit over the placeholder in src/version.rs.
COPY --from=source /commit /commit
RUN commit=$(cat /commit) && \
    if [ -n "$commit" ]; then LC_ALL=C sed -i "s/(no commit known)/(commit $commit)/g" /convene; fi && \
    /convene version | grep "$commit" && \
    mkdir -p /consul/usr/local/bin && cp /convene /consul/usr/local/bin/ && \
    ln -s convene /consul/usr/local/bin/docker-entrypoint.sh

FROM ${CONSUL} AS original

FROM original AS consul
COPY --from=original /usr/local/bin/docker-entrypoint.sh /usr/local/libexec/docker-entrypoint.sh
# Copy the whole directory. Given a single symlink, COPY would copy its target instead.
COPY --from=build /consul/ /
COPY --from=build /licenses/ /usr/share/doc/convene/

FROM scratch AS convene
LABEL org.opencontainers.image.title="convene" \
      org.opencontainers.image.description="Starts and stops Consul servers on Kubernetes without losing their quorum" \
      org.opencontainers.image.version="0.1.0" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /licenses/ /licenses/
COPY --from=build /convene /convene
# The UID and GID of the official Consul image. Kubernetes cannot verify runAsNonRoot for a name.
USER 100:1000
ENTRYPOINT ["/convene"]
