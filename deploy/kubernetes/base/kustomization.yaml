# Three nodes with a disk each. They need a Secret `cqueue` with the keys `cluster-secret` and `tokens.toml`, which an
# overlay makes (../overlays/three-zones), or your tool for secrets does.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
  - network.yaml
images:
  - name: cqueue # an overlay says with `newName` which registry has it
    newTag: 3.0.0
