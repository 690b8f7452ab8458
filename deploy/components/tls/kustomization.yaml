# For deploy/server and deploy/client: enables TLS between all agents, and moves the HTTP API from
# port 8500 to 8501.
#
# Servers need the consul-server-tls Secret and the consul-ca ConfigMap. Clients get their
# certificates from the servers, so they need only the ConfigMap, in their own namespace.
# components/secure includes this component and creates both objects. To create them yourself:
#     consul tls ca create
#     consul tls cert create -server
#     kubectl create secret tls consul-server-tls --cert=dc1-server-consul-0.pem --key=dc1-server-consul-0-key.pem
#     kubectl create configmap consul-ca --from-file=ca.pem=consul-agent-ca.pem
# To renew a certificate, delete the Secret first.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: "StatefulSet|DaemonSet", name: "consul-(server|client)"}
    patch: |
      - {op: test, path: /spec/template/spec/volumes/0/name, value: config}
      - {op: add, path: /spec/template/spec/volumes/0/projected/sources/-, value: {configMap: {name: consul-ca}}}
      - {op: test, path: /spec/template/spec/containers/0/ports/0/name, value: http}
      - {op: replace, path: /spec/template/spec/containers/0/ports/0/containerPort, value: 8501}
      - {op: replace, path: /spec/template/spec/containers/0/ports/0/name, value: https}
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - {op: add, path: /spec/template/spec/volumes/0/projected/sources/-, value: {secret: {name: consul-server-tls}}}
      # For `kubectl exec consul-server-0 -- consul …`.
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONSUL_HTTP_ADDR, value: "https://localhost:8501"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONSUL_CACERT, value: /consul/config/ca.pem}}
  - target: {kind: DaemonSet, name: consul-client}
    patch: |
      - {op: replace, path: /spec/template/spec/containers/0/ports/0/hostPort, value: 8501}
      # For `kubectl exec CLIENT-POD -- consul …`. The client's certificate is issued by the service
      # mesh CA, whose certificate is not in the container.
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONSUL_HTTP_ADDR, value: "https://localhost:8501"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONSUL_HTTP_SSL_VERIFY, value: "false"}}
  - target: {kind: Service, name: consul}
    patch: |
      - {op: test, path: /spec/ports/0/name, value: http}
      - {op: replace, path: /spec/ports/0, value: {name: https, port: 8501}}
  - target: {kind: PodMonitor, name: consul-server}
    patch: |
      - {op: add, path: /spec/podMetricsEndpoints/1/tlsConfig/ca, value: {configMap: {name: consul-ca, key: ca.pem}}}
  - path: server.yaml
    target: {kind: ConfigMap, name: consul-server-config}
  - path: client.yaml
    target: {kind: ConfigMap, name: consul-client-config}
