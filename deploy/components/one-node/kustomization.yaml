# For deploy/server: lets servers share a node, for clusters with fewer nodes than servers, such as
# kind and minikube. Kubernetes still spreads them as evenly as possible. Losing one node can then
# break quorum, although five servers on three nodes survive the loss of any one node.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - op: replace
        path: /spec/template/spec/affinity/podAntiAffinity
        value:
          # A topologySpreadConstraint would not work here: on nodes without a zone label, the zone
          # constraint makes Kubernetes ignore all constraints.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}
