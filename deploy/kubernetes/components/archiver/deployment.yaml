apiVersion: apps/v1
kind: Deployment
metadata:
  name: cqueue-archiver
spec:
  replicas: 1
  # Only one archiver can write to a folder.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: cqueue-archiver
  template:
    metadata:
      labels:
        # Not the name of the nodes, by which the services and the disruption budget select their pods.
        app.kubernetes.io/name: cqueue-archiver
        cqueue.io/client: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: archiver
          image: cqueue
          command: ["cqueue", "backup", "--follow", "/archive/log", "--keep", "30d", "--token-file", "/etc/cqueue/token"]
          env:
            - name: CQUEUE_NODE
              value: http://cqueue:3000
          resources:
            requests:
              cpu: 100m
              memory: 128Mi
            limits:
              # The archiver needs little, but a restore or an export in this pod loads all jobs.
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: archive
              mountPath: /archive
            - name: token
              mountPath: /etc/cqueue
              readOnly: true
      volumes:
        - name: archive
          persistentVolumeClaim:
            claimName: cqueue-archive
        - name: token
          secret:
            secretName: cqueue-backup
            defaultMode: 0440
