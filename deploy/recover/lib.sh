#!/usr/bin/env bash
# Shared by the scripts in this directory, which run temporary Consul agents on this machine. They
# never contact your cluster. LOCAL_ADDRESS selects another loopback address than 127.0.0.1.

address=${LOCAL_ADDRESS:-127.0.0.1}
work=$(mktemp -d)
trap 'stop_agents; rm -r "$work"' EXIT

# Point the CLI at the first temporary agent instead of your cluster.
unset "${!CONSUL_HTTP@}" CONSUL_CACERT CONSUL_CAPATH CONSUL_CLIENT_CERT CONSUL_CLIENT_KEY
export CONSUL_HTTP_ADDR=$address:18500

local_flags=(
  -bind="$address" -client="$address"
  -hcl='disable_update_check = true'
  -hcl='ports { dns = -1, grpc = -1, grpc_tls = -1, serf_wan = -1 }'
)

# fail TEXT: exits with an error message.
fail() {
  echo "$*" >&2
  exit 1
}

# start_agent NUMBER FLAG…: starts an agent in the background, and waits for its API. NUMBER is the
# last digit of its ports.
start_agent() {
  local number=$1 log=$work/agent-$1.log
  shift
  consul agent "${local_flags[@]}" "$@" \
    -http-port="1850$number" -serf-lan-port="1840$number" -server-port="1830$number" >"$log" 2>&1 &
  until consul members -http-addr="$address:1850$number" >/dev/null 2>&1; do
    kill -0 $! 2>/dev/null || fail "A temporary agent did not start: $(tail -n 3 "$log")"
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

command -v consul >/dev/null || fail "This script needs consul on the PATH, in the version of your servers."
