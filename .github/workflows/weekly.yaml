# Checks that can start failing without a commit: security advisories and new Consul releases.
# Kubernetes 1.34, IPv6 and dual stack also run here, so that their long runtime does not block pull
# requests.
name: weekly
on:
  push:
    branches: [main]
  schedule:
    - cron: "0 5 * * 1"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: .github/rust
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny check advisories

  e2e:
    strategy:
      fail-fast: false
      matrix:
        # Consul 1.22 can be upgraded to 2.0, and 2.0 to 2.1.
        include:
          - {version: "2.0", families: ipv4, upgrades: hashicorp/consul:1.22.6 hashicorp/consul:2.0}
          - {version: "2.1", families: ipv4, upgrades: hashicorp/consul:1.22.6 hashicorp/consul:2.0 hashicorp/consul:2.1}
          # Kubernetes 1.36 and older roll out a StatefulSet differently from 1.37.
          - version: "1.22.6"
            families: ipv4
            kubernetes: "1.34"
            node: kindest/node:v1.34.11@sha256:44e222ee2132dab25ff87301682f89eb82c7880ea3a1bf543bfe9708fd08d67d
          - {version: "1.22.6", families: ipv6}
          - {version: "1.22.6", families: "ipv4,ipv6"}
    name: e2e with Consul ${{ matrix.version }}, Kubernetes ${{ matrix.kubernetes || '1.37' }} and ${{ matrix.families }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      CONSUL_IMAGE: hashicorp/consul:${{ matrix.version }}
      CONSUL_UPGRADES: ${{ matrix.upgrades }}
      CLUSTER_FAMILIES: ${{ matrix.families }}
      CLUSTER_NODE_IMAGE: ${{ matrix.node }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        # `make e2e` builds the commit in .ci/released-commit.
        with: {fetch-depth: 0}
      - run: .github/rust
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      # This kind release runs Kubernetes 1.37 by default. The runner's preinstalled kind may be older.
      - run: go install sigs.k8s.io/kind@v0.33.0 && echo "$HOME/go/bin" >>"$GITHUB_PATH"
      - run: make e2e
