# An example StatefulSet without convene. Replace this file with your own manifest.
apiVersion: v1
kind: Service
metadata:
  name: consul
spec:
  clusterIP: None
  selector: {app: consul}
  ports: [{name: http, port: 8500}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul
spec:
  serviceName: consul
  replicas: 3
  selector: {matchLabels: {app: consul}}
  template:
    metadata: {labels: {app: consul}}
    spec:
      containers:
        - name: consul
          image: hashicorp/consul:1.22.6
          args:
            - agent
            - -server
            - -bootstrap-expect=3
            - -retry-join=consul-0.consul
            - -retry-join=consul-1.consul
            - -retry-join=consul-2.consul
            - -client=0.0.0.0
          lifecycle: {preStop: {exec: {command: [consul, leave]}}}
          volumeMounts: [{name: data, mountPath: /consul/data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
