# Makes your headless Service include unready servers, which must discover each other in order to become ready.
apiVersion: v1
kind: Service
metadata:
  name: consul
spec:
  publishNotReadyAddresses: true
