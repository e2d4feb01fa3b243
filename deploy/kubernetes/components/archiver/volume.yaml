apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: cqueue-archive
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      # A small job takes about 120 bytes. Add a compressed snapshot for each day, and more under high load.
      storage: 100Gi
