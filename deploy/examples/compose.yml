# Three Consul servers under Docker Compose. See docs/outside-kubernetes.md.
x-server: &server
  image: consul-convene:1.22.6
  user: "100:1000"
  entrypoint: [convene, run, --probe-port=8510, --grace-period=30s, --]
  command:
    - consul
    - agent
    - -server
    - -ui
    - -data-dir=/consul/data
    - -client=0.0.0.0
    - -bootstrap-expect=3
    - -retry-join=172.28.0.11
    - -retry-join=172.28.0.12
    - -retry-join=172.28.0.13
    - -hcl=server_rejoin_age_max="168h"
  stop_grace_period: 35s
  restart: unless-stopped
  healthcheck:
    test: [CMD, convene, check, ready]
    interval: 5s
    timeout: 5s
    start_period: 60s

services:
  consul-1:
    <<: *server
    hostname: consul-1
    networks: {consul: {ipv4_address: 172.28.0.11}}
    volumes: ["data-1:/consul/data"]
    ports: ["127.0.0.1:8500:8500"]
  consul-2:
    <<: *server
    hostname: consul-2
    networks: {consul: {ipv4_address: 172.28.0.12}}
    volumes: ["data-2:/consul/data"]
  consul-3:
    <<: *server
    hostname: consul-3
    networks: {consul: {ipv4_address: 172.28.0.13}}
    volumes: ["data-3:/consul/data"]

networks:
  consul:
    ipam: {config: [{subnet: 172.28.0.0/24}]}

volumes:
  data-1:
  data-2:
  data-3:
