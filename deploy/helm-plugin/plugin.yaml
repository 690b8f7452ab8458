# Makes `convene inject` a post-renderer for Helm 4, which accepts only plugins. The convene CLI must
# be on your PATH. See docs/reference/inject.md#helm.
#     helm plugin install deploy/helm-plugin
apiVersion: v1
type: postrenderer/v1
name: convene
version: 1.0.0
runtime: subprocess
runtimeConfig:
  platformCommand:
    - command: convene
