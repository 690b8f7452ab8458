{{- $on := include "convene.parts" . | fromYaml -}}
# The Service for applications and the UI. It selects only servers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: consul
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "annotations" (.Values.service).annotations) | nindent 2 }}
spec:
  {{- $type := (.Values.service).type | default "ClusterIP" }}
  {{- if ne $type "ClusterIP" }}
  type: {{ $type }}
  {{- end }}
  {{- if eq $type "LoadBalancer" }}
  {{- with .Values.service.loadBalancerClass }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports:
    {{- if $on.tls }}
    - {name: https, port: 8501}
    {{- else }}
    - {name: http, port: 8500}
    {{- end }}
    {{- /* Many load balancers do not accept TCP and UDP together. DNS has no tokens, so it stays inside the cluster. */}}
    {{- if ne $type "LoadBalancer" }}
    - {name: dns-tcp, port: 8600}
    - {name: dns-udp, port: 8600, protocol: UDP}
    {{- end }}
    {{- if $on.anyStep }}
    - {name: http, port: 8500}
    {{- end }}
{{- if eq $type "LoadBalancer" }}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-dns
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
spec:
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports:
    - {name: dns-tcp, port: 8600}
    - {name: dns-udp, port: 8600, protocol: UDP}
{{- end }}
---
# The StatefulSet's headless Service. It includes servers that are not ready, since they must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "server") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: http, port: 8500}
{{- /*
Each server has its own Service, with the name of the server's Pod. The server advertises the Service's address, which stays when the Pod is
replaced. There are always five, so that servers can be added without waiting for their addresses.
*/}}
{{- range $number := $on.podIp | ternary 0 5 | int | until }}
{{- /* Only servers that exist need a load balancer. */}}
{{- $isExternal := and $on.external (lt $number (int $.Values.replicaCount)) }}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-server-{{ $number }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- $annotations := $isExternal | ternary ($.Values.external).annotations nil }}
  {{- include "convene.metadata" (dict "context" $ "component" "server" "annotations" $annotations) | nindent 2 }}
spec:
  {{- if $isExternal }}
  type: LoadBalancer
  {{- with ($.Values.external).loadBalancerClass }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- else if $on.external }}
  type: ClusterIP
  {{- else }}
  {{- /* A server uses IPv4 if its Pod has it, also if IPv6 is the first family of the cluster. */}}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: consul-server-{{ $number }}, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: serf-wan, port: 8302}
    - {name: serf-wan-udp, port: 8302, protocol: UDP}
    {{- if not $on.external }}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: grpc-tls, port: 8503}
    {{- end }}
{{- end }}
