# Runs when a tag vX.Y.Z is pushed. Publishes the images for amd64 and arm64, with SBOM and signed provenance. Then publishes a release with
# the assets from `.github/package`, and pushes the Helm chart to oci://ghcr.io/OWNER/charts/convene.
#
# A failed run never publishes a partial release. After the checks of the version and of security advisories, everything is built,
# uploaded and signed under temporary names: the tag candidate-COMMIT for the images and the chart, and
# a draft release for the assets. Only the last job promotes them.
#
# A pull request that changes the release builds the same images and files, but publishes nothing.
name: release
on:
  push:
    tags: ["v*"]
  pull_request:
    paths: [.github/**, Dockerfile]
permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      convene: ${{ steps.version.outputs.convene }}
      consul: ${{ steps.version.outputs.consul }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - id: version
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
        run: .github/version "$TAG" >>"$GITHUB_OUTPUT"

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: .github/rust
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny check advisories

  images:
    needs: [version, advisories]
    strategy:
      matrix:
        include:
          - {target: convene, image: convene}
          - {target: consul, image: consul-convene}
    # Each image is built natively, on a runner of its architecture.
    uses: docker/github-builder/.github/workflows/build.yml@58cb9f5b71b1836d6f690c1e95effdeb9b98cb8a # v1
    permissions:
      contents: read
      id-token: write
      packages: write
    with:
      output: image
      push: ${{ github.event_name == 'push' }}
      sbom: true
      build-args: |
        NOTICES=true
        COMMIT=${{ github.sha }}
      platforms: linux/amd64,linux/arm64
      target: ${{ matrix.target }}
      meta-images: ghcr.io/${{ github.repository_owner }}/${{ matrix.image }}
      meta-tags: type=raw,value=candidate-${{ github.sha }}
    secrets:
      registry-auths: |
        - registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ secrets.GITHUB_TOKEN }}

  macos:
    needs: version
    runs-on: macos-15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: .github/rust
      - run: |
          for target in amd64:x86_64 arm64:aarch64; do
            rustup target add "${target#*:}-apple-darwin"
            cargo build --locked --release --bin convene --target "${target#*:}-apple-darwin"
            mkdir -p "dist/darwin-${target%:*}"
            cp "target/${target#*:}-apple-darwin/release/convene" "dist/darwin-${target%:*}"
          done
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7
        with: {name: macos, path: dist}

  files:
    needs: [version, images, macos]
    runs-on: ubuntu-24.04
    permissions:
      artifact-metadata: write
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      OWNER: ${{ github.repository_owner }}
      URL: ${{ github.server_url }}/${{ github.repository }}
      VERSION: ${{ needs.version.outputs.convene }}
    services:
      # `helm push` always uses the chart version as the tag, so the chart is staged in this registry.
      registry:
        image: registry:3
        ports: ["5000:5000"]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: .github/rust
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with: {name: macos, path: dist}
      - name: Make the files from an image of this machine
        if: github.event_name != 'push'
        run: |
          docker build --build-arg=NOTICES=true --target=convene -t convene .
          .github/package dist 0.0.0 "$URL" convene amd64
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        if: github.event_name == 'push'
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Make the files from the uploaded image
        if: github.event_name == 'push'
        run: |
          image=ghcr.io/${OWNER,,}/convene
          CANDIDATE=$image:candidate-$GITHUB_SHA .github/package dist "$VERSION" "$URL" "$image:$VERSION" amd64 arm64
          test "$(dist/linux-amd64/convene --version)" = "convene $VERSION (commit ${GITHUB_SHA:0:8})"
      - run: grep -q '^tokio ' dist/linux-amd64/THIRD-PARTY-NOTICES
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        if: github.event_name == 'push'
        with:
          subject-checksums: dist/SHA256SUMS
      - name: Upload the Helm chart
        id: chart
        if: github.event_name == 'push'
        run: |
          chart=ghcr.io/${OWNER,,}/charts/convene
          helm push --plain-http "dist/convene-$VERSION.tgz" oci://localhost:5000/charts
          skopeo copy --preserve-digests --src-tls-verify=false --digestfile=digest \
            "docker://localhost:5000/charts/convene:$VERSION" "docker://$chart:candidate-$GITHUB_SHA"
          printf '%s\n' "name=$chart" "digest=$(cat digest)" >>"$GITHUB_OUTPUT"
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        if: github.event_name == 'push'
        with:
          subject-name: ${{ steps.chart.outputs.name }}
          subject-digest: ${{ steps.chart.outputs.digest }}
          push-to-registry: true
      - name: Upload the files into a draft of the release
        if: github.event_name == 'push'
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "$URL/blob/$GITHUB_REF_NAME/CHANGELOG.md" \
            dist/*.tar.gz dist/*.tgz dist/SHA256SUMS dist/convene.yaml

  # The digests stay the same, so the signatures stay valid. If this job fails, run it again.
  publish:
    if: github.event_name == 'push'
    needs: [version, files]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      CONSUL_VERSION: ${{ needs.version.outputs.consul }}
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
      OWNER: ${{ github.repository_owner }}
      VERSION: ${{ needs.version.outputs.convene }}
    steps:
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Tag the images and the chart
        run: |
          for name in "convene:$VERSION" "consul-convene:$CONSUL_VERSION-$VERSION" "charts/convene:$VERSION"; do
            skopeo copy --all --preserve-digests --retry-times=3 \
              "docker://ghcr.io/${OWNER,,}/${name%:*}:candidate-$GITHUB_SHA" "docker://ghcr.io/${OWNER,,}/$name"
          done
      - name: Publish the release
        run: gh release edit "$GITHUB_REF_NAME" --draft=false
