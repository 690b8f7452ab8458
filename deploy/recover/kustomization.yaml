# Runs `convene recover` on a server's volume when the server's own container is not running. Set
# the server's name in both places in pod.yaml, and follow docs/recovery.md.
# On OpenShift, also add this line below: components: [../components/openshift]
# If the servers use `convene init`, add the component ../components/consul-for-recovery, and set
# your Consul image below.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - pod.yaml
images:
  - {name: convene, newTag: 0.1.0}
  - {name: hashicorp/consul, newTag: 1.22.6}
