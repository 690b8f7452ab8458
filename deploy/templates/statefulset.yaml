{{- include "convene.validateOtherCharts" . }}
{{- include "convene.validateValues" . }}
{{- include "convene.validateUpgrade" . }}
{{- $on := include "convene.parts" . | fromYaml }}
{{- $config := include "convene.extraConfig" . | fromJson }}
{{- $result := include "convene.result" . | fromYaml }}
{{- $ports := $result.ports }}
{{- $gracePeriod := int .Values.terminationGracePeriodSeconds }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "server") | nindent 2 }}
spec:
  serviceName: consul-server
  replicas: {{ .Values.replicaCount }}
  # OrderedReady would deadlock: the first server cannot become ready until the others exist to
  # elect a leader.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  template:
    metadata:
      {{- $annotations := dict
        "checksum/config" (include "convene.checksum" (list (include "convene.serverFiles" .)))
        "kubectl.kubernetes.io/default-container" "consul"
        "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "convene,tmp"
      }}
      # The per-Pod Service selects the label convene.dev/reachable. convene changes it before the
      # server stops, so that the Service refuses new connections. Without
      # safe-to-evict-local-volumes, the cluster autoscaler would not remove a server's node.
      {{- $labels := dict "convene.dev/reachable" "true" }}
      {{- include "convene.podMetadata" (dict "context" . "component" "server" "labels" $labels "annotations" $annotations) | nindent 6 }}
    spec:
      # A restart takes seconds, but a server may first have to wait for another to become ready.
      terminationGracePeriodSeconds: {{ $gracePeriod }}
      serviceAccountName: consul-server
      automountServiceAccountToken: {{ $on.kubernetesApi }}
      {{- include "convene.pod" . | nindent 6 }}
      {{- include "convene.nodes" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- $servers := "{matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}" }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinityPreset "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {{ $servers }}
          {{- else }}
          # Clears the rule of servers that were installed with kustomize, when Helm adopts them.
          requiredDuringSchedulingIgnoredDuringExecution: null
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {{ $servers }}}
          {{- end }}
        {{- end }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        - {{ include "convene.merge" (list (dict "labelSelector" (fromYaml $servers)) .) | nindent 10 | trim }}
        {{- else }}
        # Spreads the servers across zones, if there are any, so that a zone outage does not break
        # quorum.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          # DoNotSchedule could block a server whose volume is bound to one zone.
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{ $servers }}
        {{- end }}
      initContainers:
        - name: convene
          args: [install, /shared]
          {{- include "convene.container" (list . .Values.conveneImage (dict "requests" (dict "cpu" "10m" "memory" "16Mi"))) | nindent 10 }}
          volumeMounts:
            - {name: convene, mountPath: /shared}
        {{- range .Values.initContainers }}
        - {{ include "convene.extraContainer" (list $ .) | nindent 10 | trim }}
        {{- end }}
      containers:
        - name: consul
          # Avoid a CPU limit, since a throttled leader loses its leadership.
          {{- include "convene.container" (list . .Values.image .Values.resources "resources") | nindent 10 }}
          command: [/convene/convene, run, --]
          args:
            - consul
            - agent
            - -server
            - -data-dir=/consul/data
            - -config-dir=/consul/config
            {{- range .Values.extraArgs }}
            - {{ toJson . }}
            {{- end }}
            {{- with $config }}
            # Passed as an argument, because a ConfigMap change would reach all servers at once.
            - {{ include "convene.argument" . }}
            {{- end }}
          ports:
            {{- if $on.tls }}
            - {name: https, containerPort: {{ $ports.https }}}
            {{- else }}
            - {name: http, containerPort: {{ $ports.http }}}
            {{- end }}
            - {name: server, containerPort: {{ $ports.server }}}
            - {name: serf-lan, containerPort: {{ $ports.serf_lan }}}
            - {name: serf-lan-udp, containerPort: {{ $ports.serf_lan }}, protocol: UDP}
            - {name: dns-tcp, containerPort: {{ $ports.dns }}}
            - {name: dns-udp, containerPort: {{ $ports.dns }}, protocol: UDP}
            - {name: convene, containerPort: 8510}
          env:
            {{- if not $on.kubernetesApi }}
            - {name: CONVENE_EXPECT, value: {{ .Values.replicaCount | quote }}}
            {{- end }}
            {{- if $on.acls }}
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /consul/config/token}
            {{- end }}
            # convene serves its HTTP probes on this port.
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # Keep this equal to terminationGracePeriodSeconds. convene falls back on it if it
            # cannot read its Pod.
            - {name: CONVENE_GRACE_PERIOD, value: {{ $gracePeriod }}s}
            {{- $extraNames := list }}
            {{- range .Values.extraEnvVars }}{{ $extraNames = append $extraNames .name }}{{ end }}
            {{- if not (has "CONVENE_WITHDRAW" $extraNames) }}
            # Moves the client agents off a restarting server. Set this to "false" if a job runs
            # `consul force-leave` on failed members.
            - {name: CONVENE_WITHDRAW, value: "true"}
            {{- end }}
            {{- if not .Values.autoRepair.enabled }}
            - {name: CONVENE_AUTO_REPAIR, value: "false"}
            {{- end }}
            {{- if $on.tls }}
            # For `kubectl exec consul-server-0 -- consul …`.
            - {name: CONSUL_HTTP_ADDR, value: "https://localhost:{{ $ports.https }}"}
            - {name: CONSUL_CACERT, value: /consul/config/ca.pem}
            {{- end }}
            {{- if and $result.verifiesCallers (not (contains "CONSUL_CLIENT_CERT" (toJson .Values.extraEnvVars))) }}
            - {name: CONSUL_CLIENT_CERT, value: /consul/config/tls.crt}
            - {name: CONSUL_CLIENT_KEY, value: /consul/config/tls.key}
            {{- end }}
            {{- with .Values.extraEnvVars }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          # If the agent fails, `kubectl describe pod` shows the tail of its log.
          terminationMessagePolicy: FallbackToLogsOnError
          {{- include "convene.livenessProbe" .Values.livenessProbe | nindent 10 }}
          # Since Kubernetes 1.37, a rollout replaces all unready servers at once. /serving
          # therefore keeps succeeding during an election, and the long timeout tolerates a stalled
          # disk.
          readinessProbe: {httpGet: {path: /serving, port: 8510}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}
          volumeMounts:
            - {name: config, mountPath: /consul/config, readOnly: true}
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: data, mountPath: /consul/data}
            # Consul needs /tmp for snapshots, and the root file system is read-only.
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- range .Values.sidecars }}
        - {{ include "convene.extraContainer" (list $ .) | nindent 10 | trim }}
        {{- end }}
      volumes:
        # Keep this volume first: kustomize components add their files to it by index.
        - name: config
          projected:
            sources:
              - configMap: {name: consul-server-config}
              {{- if $on.acls }}
              - secret: {name: consul-server-acl}
              {{- end }}
              {{- if $on.gossipEncryption }}
              - secret: {name: consul-gossip}
              {{- end }}
              {{- if $on.tls }}
              - configMap: {name: consul-ca}
              - secret: {name: consul-server-tls}
              {{- end }}
        - {name: convene, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  # These are immutable, so they have no labels.
  volumeClaimTemplates:
    {{- /* The API server adds apiVersion and kind. Without them, Argo CD reports the StatefulSet as OutOfSync. */}}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.persistence.size }}}}
