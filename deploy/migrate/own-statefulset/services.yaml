# The Service for applications. It selects only servers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: consul-http
spec:
  selector: {app: consul}
  ports: [{name: http, port: 8500}]
---
# Each server has its own Service, with the name of the server's Pod. The server advertises the Service's address, which stays when the Pod
# is replaced. A server uses IPv4 if its Pod has it, so with dual stack the Service needs both families.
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
