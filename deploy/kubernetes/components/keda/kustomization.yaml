# For clusters in which KEDA scales the workers: docs/how-to/scale-workers.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
