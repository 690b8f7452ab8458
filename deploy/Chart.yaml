apiVersion: v2
name: convene
description: Consul servers that keep their quorum, with ACLs, TLS and tested backups
type: application
version: 0.1.0
# The version of Consul.
appVersion: 1.22.6
# The `-0` suffix allows pre-release versions such as `1.37.2-gke.100`.
kubeVersion: ">=1.21.0-0"
