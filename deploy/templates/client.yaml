{{- /* A Consul client on each node. */ -}}
{{- if .Values.client.enabled }}
{{- $on := include "convene.parts" . | fromYaml }}
{{- $config := include "convene.extraConfig" . | fromJson }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: consul-client
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "client") | nindent 2 }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: client}
  {{- with .Values.client.updateStrategy }}
  updateStrategy:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  template:
    metadata:
      {{- $annotations := dict
        "checksum/config" (include "convene.checksum" (list (include "convene.clientFiles" .)))
        "kubectl.kubernetes.io/default-container" "consul"
        "cluster-autoscaler.kubernetes.io/enable-ds-eviction" "false"
      }}
      # Without enable-ds-eviction, the cluster autoscaler would evict a client that is in use.
      {{- include "convene.podMetadata" (dict "context" . "component" "client" "annotations" $annotations) | nindent 6 }}
    spec:
      # A client needs up to 4 s to leave the cluster.
      terminationGracePeriodSeconds: 30
      # Clients do not use the Kubernetes API: they find the servers by DNS.
      automountServiceAccountToken: false
      {{- if .Values.sync.enabled }}
      serviceAccountName: consul-sync
      # A rollout moves on to the next node only after this node's applications are registered
      # again.
      readinessGates: [{conditionType: convene.dev/registered}]
      {{- end }}
      {{- include "convene.pod" . | nindent 6 }}
      # A Pod cannot start on a Windows node, which would block rollouts.
      nodeSelector:
        {{- include "convene.strings" (list (dict "kubernetes.io/os" "linux") .Values.client.nodeSelector) | nindent 8 }}
      {{- /* An empty list removes the default. */}}
      {{- with dig "tolerations" (list (dict "operator" "Exists")) .Values.client }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.client.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      initContainers:
        - name: convene
          args: [install, /shared]
          {{- include "convene.container" (list . .Values.conveneImage (dict "requests" (dict "cpu" "10m" "memory" "16Mi"))) | nindent 10 }}
          volumeMounts:
            - {name: convene, mountPath: /shared}
      containers:
        - name: consul
          {{- $resources := include "convene.withDefaultRequests" (list . .Values.client.resources (dict "cpu" "50m" "memory" "64Mi")) | fromYaml }}
          {{- include "convene.container" (list . .Values.image $resources "client.resources") | nindent 10 }}
          command: [/convene/convene, run, --]
          args:
            - consul
            - agent
            - -node=$(NODE_NAME)
            - -data-dir=/consul/data
            - -config-dir=/consul/config
            {{- if $on.nodeAddress }}
            - -advertise=$(HOST_IP)
            {{- end }}
            {{- /* These two settings must match on all agents. */}}
            {{- with pick $config "datacenter" "domain" }}
            - {{ include "convene.argument" . }}
            {{- end }}
            {{- /* Agents that already have a gossip key keep encrypting with it. */}}
            {{- if and $on.firstStep (eq (toString $config.encrypt_verify_outgoing) "true") }}
            - -hcl=encrypt_verify_outgoing=true
            {{- end }}
            {{- with include "convene.clientConfig" . | fromJson }}
            - {{ include "convene.argument" . }}
            {{- end }}
            {{- $serfPort := (include "convene.result" . | fromYaml).ports.serf_lan | int | default 8301 }}
            {{- $port := eq $serfPort 8301 | ternary "" (printf ":%d" $serfPort) }}
            {{- /*
            Consul tries these flags before the headless Service in client.hcl. During a rollout,
            that Service returns stale Pod IPs, each of which delays auto_encrypt by 10 s. The limit
            of three keeps a scale-up to five from replacing the clients.
            */}}
            {{- range $on.podIp | ternary 0 (min 3 .Values.replicaCount) | int | until }}
            - -retry-join=consul-server-{{ . }}{{ $port }}
            {{- end }}
            {{- if $port }}
            - -retry-join=consul-server{{ $port }}
            {{- end }}
          env:
            {{- if $on.nodeAddress }}
            - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            {{- end }}
            {{- if $on.acls }}
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /consul/config/token}
            {{- end }}
            # The client's node name in Consul. convene derives the node ID from it, so Consul
            # treats the next Pod on this node as the same client.
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # Keep this equal to terminationGracePeriodSeconds, which clients cannot read from the
            # Kubernetes API.
            - {name: CONVENE_GRACE_PERIOD, value: 30s}
            {{- if not .Values.autoRepair.enabled }}
            - {name: CONVENE_AUTO_REPAIR, value: "false"}
            {{- end }}
            {{- if $on.tls }}
            # For `kubectl exec CLIENT-POD -- consul …`. The CA that issued the client's certificate
            # is not available in the container.
            - {name: CONSUL_HTTP_ADDR, value: "https://localhost:8501"}
            - {name: CONSUL_HTTP_SSL_VERIFY, value: "false"}
            {{- end }}
          ports:
            {{- if $on.tls }}
            - {name: https, containerPort: 8501, hostPort: 8501}
            {{- else }}
            - {name: http, containerPort: 8500, hostPort: 8500}
            {{- end }}
            - {name: serf-lan, containerPort: 8301{{ if $on.nodeAddress }}, hostPort: 8301{{ end }}}
            - {name: serf-lan-udp, containerPort: 8301, protocol: UDP{{ if $on.nodeAddress }}, hostPort: 8301{{ end }}}
            - {name: convene, containerPort: 8510}
            {{- if $on.anyStep }}
            - {name: http, containerPort: 8500, hostPort: 8500}
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          {{- include "convene.livenessProbe" .Values.client.livenessProbe | nindent 10 }}
          # A rollout replaces all unready clients at once. So a client that has joined stays Ready
          # for an hour without a leader.
          readinessProbe: {httpGet: {path: /joined, port: 8510}, periodSeconds: 3, timeoutSeconds: 5, failureThreshold: 1200}
          volumeMounts:
            - {name: config, mountPath: /consul/config, readOnly: true}
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: data, mountPath: /consul/data}
        {{- if .Values.sync.enabled }}
        - name: sync
          {{- $resources := include "convene.withDefaultRequests" (list . .Values.sync.resources (dict "cpu" "20m" "memory" "48Mi")) | fromYaml }}
          {{- include "convene.container" (list . .Values.conveneImage $resources "sync.resources") | nindent 10 }}
          args: [sync]
          env:
            # Only clusters with ACLs have this token.
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /consul/sync/token}
            {{- if eq (toString (include "convene.clientConfig" . | fromJson).log_json) "true" }}
            - {name: CONVENE_LOG_FORMAT, value: json}
            {{- end }}
            {{- /* The null removes the ConfigMap of components/sync when Helm adopts these clients. */}}
            - {name: CONVENE_NAMESPACES, value: {{ join "," .Values.sync.namespaces | quote }}, valueFrom: null}
          volumeMounts:
            # convene reads the agent's API address from `data` and its certificates from `config`.
            - {name: data, mountPath: /consul/data, readOnly: true}
            - {name: config, mountPath: /consul/config, readOnly: true}
            - {name: sync-token, mountPath: /consul/sync, readOnly: true}
            - {name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        {{- end }}
      volumes:
        # Keep this volume first: kustomize components add their files to it by index.
        - name: config
          projected:
            sources:
              - configMap: {name: consul-client-config}
              {{- if $on.acls }}
              - secret: {name: consul-client-acl}
              {{- end }}
              {{- if $on.gossipEncryption }}
              - secret: {name: consul-gossip}
              {{- end }}
              {{- if $on.tls }}
              - configMap: {name: consul-ca}
              {{- end }}
        - {name: convene, emptyDir: {}}
        - {name: data, emptyDir: {}}
        {{- if .Values.sync.enabled }}
        - {name: sync-token, secret: {secretName: consul-sync-acl, optional: true}}
        # Only `sync` gets access to the Kubernetes API, not the agent.
        - name: kubernetes-api
          projected:
            sources:
              # Kubernetes extends a token with exactly this lifetime to a year, so that it
              # outlasts an etcd outage, during which no new token is issued.
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- end }}
{{- end }}
