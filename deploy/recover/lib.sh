#!/usr/bin/env bash
# Shared by the scripts in this directory, which run temporary Consul agents on this machine.
# LOCAL_ADDRESS selects another loopback address than 127.0.0.1.
#
# These agents cannot change your cluster. An archive names your servers, and Raft dials them, so
# each run has its own CA and gossip key. Snapshots pass only through a Unix socket, because a TCP
# port could belong to a port-forward.
#
# This file changes to a private directory, which keeps the sockets' paths below their length limit.

# fail TEXT: exits with an error message.
fail() {
  echo "$*" >&2
  exit 1
}

# check_ports LOG: exits if an agent has logged that one of its ports is in use.
check_ports() {
  local line
  line=$(grep -m 1 'address already in use' "$1") || return 0
  fail "A port on $address is in use. Stop the program that has it, or set LOCAL_ADDRESS to another loopback address: $line"
}

# is_ours NUMBER: succeeds if that temporary agent responds at CONSUL_HTTP_ADDR.
is_ours() {
  [[ $(consul members 2>/dev/null) = *"$run-$1 "* ]]
}

# start_agent NUMBER API FLAG…: starts an agent in the background, and waits for its API, which is a
# `unix://` socket or ADDRESS:PORT. NUMBER is the last digit of its other ports.
start_agent() {
  local number=$1 api=$2 listen
  shift 2
  case $api in
    unix://*) listen=(-hcl="addresses { http = \"$api\" }") ;;
    *) listen=(-http-port="${api##*:}") ;;
  esac
  consul agent "${local_flags[@]}" "${listen[@]}" "$@" -node="$run-$number" \
    -serf-lan-port="1840$number" -server-port="1830$number" >"agent-$number.log" 2>&1 &
  until CONSUL_HTTP_ADDR=$api is_ours "$number"; do
    if ! kill -0 $! 2>/dev/null; then
      check_ports "agent-$number.log"
      fail "A temporary agent did not start: $(tail -n 3 "agent-$number.log")"
    fi
    sleep 1
  done
}

# stop_agents: kills the agents that this script has started.
stop_agents() {
  local pid
  for pid in $(jobs -p); do kill -KILL "$pid" || true; done
  wait
} 2>/dev/null

# retry COMMAND…: repeats a command up to 60 times, for example until an election has finished.
retry() {
  for _ in $(seq 59); do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 1
  done
  "$@"
}

# caller_path PATH: prints the absolute path of a file that the user named.
caller_path() {
  if [[ $1 = /* ]]; then echo "$1"; else echo "$caller_directory/$1"; fi
}

# unpack ARCHIVE: creates the data directory `data-0` with the archive's `raft` directory. Other
# files, such as the original gossip key, are left out.
unpack() {
  mkdir archive data-0
  tar xf "$(caller_path "$1")" -C archive
  [ -e archive/raft ] || [ -L archive/raft ] || fail "$1 has no directory raft at its top level."
  # A link could lead to the files of a running server.
  [ -z "$(find archive/raft -type l)" ] || fail "$1 contains a symlink instead of the data. Create it with: tar -ch"
  mv archive/raft data-0
  # An empty database is no log, but Consul would ignore the WAL for it, or fail to open the WAL.
  find data-0/raft -name '*.db' -size 0 -delete
  # Consul before 1.20 ignores a WAL unless it is selected.
  if [ -e data-0/raft/wal ] && [ ! -e data-0/raft/raft.db ]; then
    local_flags+=(-hcl='raft_logstore { backend = "wal" }')
  fi
  if lacks_wal_meta && [ -n "$(find data-0/raft/wal -name '*.wal' ! -name "$first_segment")" ]; then
    fail "$1 lacks raft/wal/wal-meta.db, and its log is not all in the segment $first_segment. Consul would delete the other segments, so this log cannot be saved. Nothing was written."
  fi
}

# lacks_wal_meta: succeeds if the log in `data-0` is a WAL that has lost its database.
lacks_wal_meta() {
  [ -e data-0/raft/wal ] && [ ! -e data-0/raft/raft.db ] && [ ! -e data-0/raft/wal/wal-meta.db ]
}

# load_snapshot FILE: restores a snapshot into a temporary agent, which `consul` commands then use.
# With the service mesh or peering enabled, that agent would use credentials from the snapshot.
load_snapshot() {
  start_agent 0 "$CONSUL_HTTP_ADDR" -dev -hcl='connect { enabled = false } peering { enabled = false }'
  retry consul operator raft list-peers
  consul snapshot restore "$(caller_path "$1")" >&2
}

consul=$(command -v consul) || fail "This script needs consul on the PATH, in the version of your servers."
PATH=$(cd "${consul%/*}" && pwd):$PATH
# Snapshots and configuration entries contain tokens and private keys.
umask 077
address=${LOCAL_ADDRESS:-127.0.0.1}
first_segment=00000000000000000001-0000000000000000.wal
caller_directory=$PWD
work=$(mktemp -d) && cd "$work" && work=$PWD || exit
trap 'stop_agents; rm -rf "$work"' EXIT
# The prefix of the agents' node names.
run=copy-$RANDOM-$RANDOM-$RANDOM

# Point the CLI at the first temporary agent instead of your cluster.
unset "${!CONSUL_HTTP@}" CONSUL_CACERT CONSUL_CAPATH CONSUL_CLIENT_CERT CONSUL_CLIENT_KEY
export CONSUL_HTTP_ADDR=unix://agent-0.sock

consul tls ca create >/dev/null
consul tls cert create -server >/dev/null
gossip_key=$(consul keygen)
cat >local.hcl <<CONFIG
disable_update_check = true
ports { dns = -1, grpc = -1, grpc_tls = -1, serf_wan = -1 }
encrypt = "$gossip_key"
tls {
  internal_rpc {
    ca_file = "consul-agent-ca.pem", cert_file = "dc1-server-consul-0.pem", key_file = "dc1-server-consul-0-key.pem"
    verify_incoming = true, verify_outgoing = true, verify_server_hostname = true
  }
}
CONFIG
local_flags=(-bind="$address" -client="$address" -config-file=local.hcl)
