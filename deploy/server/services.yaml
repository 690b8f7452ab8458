# Generated from deploy/templates by `make reference`, which overwrites any edits.
# The StatefulSet's headless Service. It includes unready servers, which must discover each other in
# order to become ready.
apiVersion: v1
kind: Service
metadata:
  name: consul-server
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: http, port: 8500}
---
# The Service for applications and the UI. It routes only to ready servers.
apiVersion: v1
kind: Service
metadata:
  name: consul
  labels:
    app.kubernetes.io/name: consul
spec:
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports:
    - {name: http, port: 8500}
    - {name: dns-tcp, port: 8600}
    - {name: dns-udp, port: 8600, protocol: UDP}
---
# The per-Pod Services, each named after its Pod. A server advertises the Service's address, which
# stays the same when the Pod is replaced. Servers prefer IPv4, so on a dual-stack cluster the
# Service needs both families. On EKS, a NetworkPolicy allows egress to a Service only if it matches
# the labels in the Service's selector.
apiVersion: v1
kind: Service
metadata:
  name: consul-server-0
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server, statefulset.kubernetes.io/pod-name: consul-server-0, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: serf-wan, port: 8302}
    - {name: serf-wan-udp, port: 8302, protocol: UDP}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: grpc-tls, port: 8503}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-server-1
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server, statefulset.kubernetes.io/pod-name: consul-server-1, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: serf-wan, port: 8302}
    - {name: serf-wan-udp, port: 8302, protocol: UDP}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: grpc-tls, port: 8503}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-server-2
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server, statefulset.kubernetes.io/pod-name: consul-server-2, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: serf-wan, port: 8302}
    - {name: serf-wan-udp, port: 8302, protocol: UDP}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: grpc-tls, port: 8503}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-server-3
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server, statefulset.kubernetes.io/pod-name: consul-server-3, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: serf-wan, port: 8302}
    - {name: serf-wan-udp, port: 8302, protocol: UDP}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: grpc-tls, port: 8503}
---
apiVersion: v1
kind: Service
metadata:
  name: consul-server-4
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server, statefulset.kubernetes.io/pod-name: consul-server-4, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: serf-wan, port: 8302}
    - {name: serf-wan-udp, port: 8302, protocol: UDP}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: grpc-tls, port: 8503}
