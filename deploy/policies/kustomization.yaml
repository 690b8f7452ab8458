# ACL policies for components/secure, which creates a policy consul-NAME and a token for each
# NAME.hcl. To add your own, list its file here and add its Secret, consul-NAME-acl, to
# components/secure/access.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
configMapGenerator:
  - name: consul-policies
    files:
      - client.hcl
      - probe.hcl
      - server.hcl
      - sync.hcl
