apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: cqueue-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      # The backups that are kept and the new one, each with up to 1.3 GiB of jobs.
      storage: 20Gi
