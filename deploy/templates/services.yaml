{{- $on := include "convene.parts" . | fromYaml -}}
{{- $result := include "convene.result" . | fromYaml -}}
{{- $ports := $result.ports -}}
# The Service for applications and the UI. It routes only to ready servers.
apiVersion: v1
kind: Service
metadata:
  name: consul
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  {{- $type := .Values.service.type | default "ClusterIP" }}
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
    - {name: https, {{ include "convene.port" (list 8501 $ports.https) }}}
    {{- else }}
    - {name: http, {{ include "convene.port" (list 8500 $ports.http) }}}
    {{- end }}
    {{- /*
    Many load balancers do not support mixed TCP and UDP. DNS is unauthenticated, so it stays inside
    the cluster.
    */}}
    {{- if ne $type "LoadBalancer" }}
    - {name: dns-tcp, {{ include "convene.port" (list 8600 $ports.dns) }}}
    - {name: dns-udp, {{ include "convene.port" (list 8600 $ports.dns) }}, protocol: UDP}
    {{- end }}
    {{- /* An HTTP port that the user has opened beside TLS stays inside the cluster. */}}
    {{- if or $on.anyStep (and $on.tls $result.userOpensHttp (eq $type "ClusterIP")) }}
    - {name: http, {{ include "convene.port" (list 8500 $ports.http) }}}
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
    - {name: dns-tcp, {{ include "convene.port" (list 8600 $ports.dns) }}}
    - {name: dns-udp, {{ include "convene.port" (list 8600 $ports.dns) }}, protocol: UDP}
{{- end }}
---
# The StatefulSet's headless Service. It includes unready servers, which must discover each other in
# order to become ready.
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
    - {name: server, port: {{ $ports.server }}}
    - {name: serf-lan, port: {{ $ports.serf_lan }}}
    - {name: http, port: {{ $ports.http }}}
{{- /* There are always five per-Pod Services, so that a scale-up does not wait for new addresses. */}}
{{- /* Switching to a single family would drop the addresses that running servers advertise. */}}
{{- $needsSecondFamily := false }}
{{- if $on.external }}
{{- $needsSecondFamily = lookup "v1" "Service" .Release.Namespace "consul-server-0" | dig "spec" "ipFamilies" list | join "," | eq "IPv6,IPv4" }}
{{- end }}
{{- range $number := $on.podIp | ternary 0 5 | int | until }}
{{- /* Only servers that exist need a load balancer. */}}
{{- $isExternal := and $on.external (lt $number (int $.Values.replicaCount)) }}
---
{{- if eq $number 0 }}
# The per-Pod Services, each named after its Pod. A server advertises the Service's address, which
# stays the same when the Pod is replaced. Servers prefer IPv4, so on a dual-stack cluster the
# Service needs both families. On EKS, a NetworkPolicy allows egress to a Service only if it matches
# the labels in the Service's selector.
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: consul-server-{{ $number }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- $annotations := $isExternal | ternary $.Values.external.annotations nil }}
  {{- include "convene.metadata" (dict "context" $ "component" "server" "annotations" $annotations) | nindent 2 }}
spec:
  {{- if $isExternal }}
  type: LoadBalancer
  {{- with $.Values.external.loadBalancerClass }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- else if $on.external }}
  type: ClusterIP
  {{- end }}
  {{- /*
  A cloud provider may recreate a load balancer that gains a second family. The policy is always
  set, because Kubernetes keeps the previous one if it is omitted.
  */}}
  ipFamilyPolicy: {{ and $on.external (not $needsSecondFamily) | ternary "SingleStack" "PreferDualStack" }}
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server, statefulset.kubernetes.io/pod-name: consul-server-{{ $number }}, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: {{ $ports.server }}}
    - {name: serf-lan, port: {{ $ports.serf_lan }}}
    - {name: serf-lan-udp, port: {{ $ports.serf_lan }}, protocol: UDP}
    - {name: serf-wan, port: {{ $ports.serf_wan }}}
    - {name: serf-wan-udp, port: {{ $ports.serf_wan }}, protocol: UDP}
    {{- if not $on.external }}
    - {name: http, {{ include "convene.port" (list 8500 $ports.http) }}}
    - {name: https, {{ include "convene.port" (list 8501 $ports.https) }}}
    - {name: grpc, {{ include "convene.port" (list 8502 $ports.grpc) }}}
    - {name: grpc-tls, {{ include "convene.port" (list 8503 $ports.grpc_tls) }}}
    {{- end }}
{{- end }}
