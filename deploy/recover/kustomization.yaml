# Runs `convene recover` on a server's volume if the server's own container does not run. Write the server's name into pod.yaml, in two
# places, and follow docs/recovery.md. On OpenShift, also add this line below: components: [../components/openshift]
# If the servers start after `convene init`, add the component ../components/consul-for-recovery, and name your image of Consul below.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - pod.yaml
images:
  - {name: convene, newTag: 0.1.0}
  - {name: hashicorp/consul, newTag: 1.22.6}
