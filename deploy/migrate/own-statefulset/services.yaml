# Generated from deploy/templates by `make reference`, which overwrites any edits.
# The Service for applications and the UI. It routes only to ready servers.
apiVersion: v1
kind: Service
metadata:
  name: consul-http
spec:
  selector: {app: consul}
  ports:
    - {name: http, port: 8500}
---
# The per-Pod Services, each named after its Pod. A server advertises the Service's address, which
# stays the same when the Pod is replaced. Servers prefer IPv4, so on a dual-stack cluster the
# Service needs both families. On EKS, a NetworkPolicy allows egress to a Service only if it matches
# the labels in the Service's selector.
apiVersion: v1
kind: Service
metadata:
  name: consul-0
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: consul-0, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: http, port: 8500}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-1
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: consul-1, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: http, port: 8500}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-2
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: consul-2, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: http, port: 8500}
