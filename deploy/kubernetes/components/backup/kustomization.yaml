# A checked backup every night. It needs a Secret `cqueue-backup`, whose key `token` is an API token with the role backup.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - cronjob.yaml
  - volume.yaml
# The job runs the version of the nodes, because an older one may be unable to check their backups.
replacements:
  - source:
      kind: StatefulSet
      name: cqueue
      fieldPath: spec.template.spec.containers.[name=cqueue].image
    targets:
      - select:
          kind: CronJob
          name: cqueue-backup
        fieldPaths:
          - spec.jobTemplate.spec.template.spec.containers.[name=backup].image
