{{- /* Creates all tokens, certificates and keys. */ -}}
{{- if .Values.secure }}
{{- $config := include "convene.extraConfig" . | fromJson }}
# The RBAC permissions of `convene secrets`. The servers themselves cannot read Secrets.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-secure
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-secure
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
rules:
  # To check which Secrets exist, and to create their policies and tokens in Consul.
  # Without it: convene exits with an error.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames:
      - consul-ca-key
      - consul-client-acl
      - consul-gossip
      - consul-management-acl
      - consul-probe-acl
      - consul-server-acl
      - consul-server-tls
      - consul-sync-acl
    verbs: [get]
  # To create missing Secrets. RBAC cannot restrict `create` by name.
  # Without it: you must create the secrets yourself. Until then, the servers do not start.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  # To renew the servers' certificate each month.
  # Without it: the certificate expires after a year, and the servers reject each other's
  # connections.
  - {apiGroups: [""], resources: [secrets], resourceNames: [consul-server-tls], verbs: [patch]}
  # To update the management token in this Secret after it was rotated in consul-management-acl.
  # Without it: convene exits with an error after a rotation, and a deleted management token becomes
  # valid again when the servers next restart.
  - {apiGroups: [""], resources: [secrets], resourceNames: [consul-server-acl], verbs: [patch]}
  # To check whether the CA certificate is published.
  # Without it: convene exits with an error.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-ca], verbs: [get]}
  # To publish the CA certificate.
  # Without it: you must create the ConfigMap `consul-ca` yourself. Until then, the servers do not start.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  # To add a new CA's certificate after the old CA's private key was lost.
  # Without it: convene exits with an error in that case, until you delete the `consul-ca`
  # ConfigMap.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-ca], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-secure
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-secure}
subjects: [{kind: ServiceAccount, name: consul-secure, namespace: {{ .Release.Namespace | quote }}}]
---
{{- $policies := (.Files.Glob "policies/*.hcl").AsConfig }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: consul-policies
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
data:
  {{- $policies | nindent 2 }}
---
# This is a Deployment because `kubectl apply` cannot change the image of an existing Job.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: consul-secure
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "secure") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: secure}
  template:
    metadata:
      {{- $files := list $policies (include "convene.serverFiles" .) }}
      {{- $annotations := dict
        "checksum/config" (include "convene.checksum" $files)
        "kubectl.kubernetes.io/default-container" "secure"
        "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "convene"
      }}
      # Without safe-to-evict-local-volumes, the cluster autoscaler would not remove this Pod's node.
      {{- include "convene.podMetadata" (dict "context" . "component" "secure" "annotations" $annotations) | nindent 6 }}
    spec:
      # convene can be killed at any time, because each change is a single API call.
      terminationGracePeriodSeconds: 1
      serviceAccountName: consul-secure
      automountServiceAccountToken: true
      {{- include "convene.pod" . | nindent 6 }}
      {{- include "convene.nodes" . | nindent 6 }}
      initContainers:
        - name: convene
          args: [install, /shared]
          {{- include "convene.container" (list . .Values.conveneImage (dict "requests" (dict "cpu" "10m" "memory" "16Mi"))) | nindent 10 }}
          volumeMounts: [{name: convene, mountPath: /shared}]
      containers:
        - name: secure
          # The servers' image tells convene their Consul version, and provides the CLI for `kubectl exec`.
          # New servers wait for the Secrets, and a smaller request would starve convene on a busy node.
          {{- include "convene.container" (list . .Values.image (dict "requests" (dict "cpu" "100m" "memory" "64Mi"))) | nindent 10 }}
          command: [/convene/convene, secrets]
          env:
            # For `kubectl exec deployment/consul-secure -- consul …`. convene writes both files.
            - {name: CONSUL_HTTP_ADDR, value: "https://consul:8501"}
            - {name: CONSUL_CACERT, value: /tmp/ca.pem}
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /tmp/management-token}
            {{- if (include "convene.result" . | fromYaml).verifiesCallers }}
            - {name: CONSUL_CLIENT_CERT, value: /tmp/client.pem}
            - {name: CONSUL_CLIENT_KEY, value: /tmp/client.pem}
            {{- end }}
            {{- if or (eq (toString $config.log_json) "true") (has "-log-json" (.Values.extraArgs | default list)) }}
            - {name: CONVENE_LOG_FORMAT, value: json}
            {{- end }}
            {{- with pick $config "datacenter" "domain" }}
            - {name: EXTRA_CONFIG, value: {{ toJson . | toJson }}}
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          # The Pod becomes Ready once all tokens exist in Consul.
          startupProbe: {exec: {command: [cat, /tmp/complete]}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 1800}
          # Some admission policies require both probes. They also pass while Consul is down.
          readinessProbe: {exec: {command: [cat, /tmp/complete]}, periodSeconds: 30, timeoutSeconds: 10}
          livenessProbe: {exec: {command: [cat, /tmp/complete]}, periodSeconds: 30, timeoutSeconds: 10}
          volumeMounts:
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: policies, mountPath: /policies, readOnly: true}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: convene, emptyDir: {}}
        - {name: policies, configMap: {name: consul-policies}}
        # convene reads the datacenter and domain from here, for the names in the server
        # certificate.
        - {name: config, configMap: {name: consul-server-config}}
        # The files in /tmp contain secrets, so keep them in memory.
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
