# HTTPS on port 3000. It needs a Secret `cqueue-tls` with the keys `tls.crt`, `tls.key` and `ca.crt`. List this component
# after `archiver`, `backup` and `monitoring`, because it changes their resources, too.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: nodes.yaml
  # A patch with a target is left out if the overlay has no such resource.
  - path: backup.yaml
    target:
      kind: CronJob
      name: cqueue-backup
  - path: archiver.yaml
    target:
      kind: Deployment
      name: cqueue-archiver
  - path: servicemonitor.yaml
    target:
      kind: ServiceMonitor
      name: cqueue
